# SPDX-License-Identifier: Apache-2.0
"""Stored spools open whole, and their events keep their ids."""

import pytest

from harness.releases.archives import FIXTURES, releases_with, unpack
from releases.compatibility import spools

ARCHIVES = [release / spools.ARCHIVE for release in releases_with(spools.ARCHIVE)]
ARCHIVES.append(pytest.param(spools.FORMAT_1, marks=pytest.mark.full))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: str(archive.relative_to(FIXTURES)))
def test_the_log_and_the_lists_are_delivered(archive, tmp_path):
    spools.verify(unpack(archive, tmp_path / "site"))
