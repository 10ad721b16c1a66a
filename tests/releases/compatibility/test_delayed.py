# SPDX-License-Identifier: Apache-2.0
"""Stored delayed messages are published."""

import pytest

from harness.releases.archives import FIXTURES, releases_with, unpack
from releases.compatibility import delayed

ARCHIVES = [release / delayed.ARCHIVE for release in releases_with(delayed.ARCHIVE)]
ARCHIVES += [pytest.param(archive, marks=pytest.mark.full) for archive in (delayed.FORMAT_1, delayed.FORMAT_2)]


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: str(archive.relative_to(FIXTURES)))
def test_each_is_published_with_its_properties(archive, tmp_path):
    delayed.verify(unpack(archive, tmp_path / "site"))
