# SPDX-License-Identifier: Apache-2.0
"""HTTP logins and MQTT users that a release has stored. test_kafka_buffers.py sends its bridge's buffers."""

from harness.releases.archives import RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release
from releases.compatibility import services

pytestmark = each_release(services.ARCHIVE, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)


def test_logins_users_and_their_sessions_open(release, tmp_path):
    services.verify(release, tmp_path / "services")


def test_edits_of_users_files_count_and_old_passwords_stay_out(release, tmp_path):
    services.verify_cluster(release, tmp_path / "nodes")
