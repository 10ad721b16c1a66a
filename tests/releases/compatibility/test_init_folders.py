# SPDX-License-Identifier: Apache-2.0
"""This build works with what `corqtt init` and `corqtt ctl login` of a release have written."""

from harness.releases.archives import RELEASE_0_5, RELEASE_0_6, each_release, unpack
from releases.compatibility.init_folders import ARCHIVE, verify_cluster, verify_single

pytestmark = each_release(ARCHIVE, RELEASE_0_5, RELEASE_0_6)


def test_a_broker_runs_from_its_folder_and_a_saved_login_is_read(release, tmp_path):
    verify_single(release, unpack(release / ARCHIVE, tmp_path / "site"))


def test_init_adds_a_node_and_renews_the_certificates(release, tmp_path):
    verify_cluster(unpack(release / ARCHIVE, tmp_path / "site") / "cluster")
