# SPDX-License-Identifier: Apache-2.0
"""The users that a release has managed outlast old copies of their files."""

from harness.releases.archives import RELEASE_0_5, RELEASE_0_6, each_release, unpack
from releases.compatibility import managed_users

pytestmark = each_release(managed_users.ARCHIVE, RELEASE_0_5, RELEASE_0_6)


def test_old_copies_of_the_users_files_take_nothing_back(release, tmp_path):
    managed_users.verify(unpack(release / managed_users.ARCHIVE, tmp_path / "site"))


def test_a_backup_brings_back_the_users_and_knows_the_old_copies(release, tmp_path):
    folder = unpack(release / managed_users.ARCHIVE, tmp_path / "site")
    managed_users.restore(folder)
    managed_users.verify(folder)
