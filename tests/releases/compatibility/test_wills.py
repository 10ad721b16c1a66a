# SPDX-License-Identifier: Apache-2.0
"""The wills that a release has deferred keep their dates."""

import pytest

from harness.releases.archives import SINCE_0_7, each_release, unpack
from releases.compatibility import wills


@pytest.mark.full
@each_release(wills.ARCHIVE)
def test_a_deferred_will_yields_only_to_a_later_connection(release, tmp_path):
    wills.verify(unpack(release / wills.ARCHIVE, tmp_path / "nodes"))


@each_release(wills.ARCHIVE, among=SINCE_0_7)
def test_a_restore_publishes_the_held_wills_of_a_backup(release, tmp_path):
    wills.verify_backup(unpack(release / wills.ARCHIVE, tmp_path / "nodes"))
