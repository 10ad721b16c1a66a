# SPDX-License-Identifier: Apache-2.0
"""HTTP logins and MQTT users that a release has stored. tests/kafka sends its bridge's buffers."""

import pytest

from compatibility import services
from compatibility.archives import releases_with

pytestmark = pytest.mark.parametrize("release", releases_with(services.ARCHIVE), ids=lambda path: path.name)


def test_logins_users_and_their_sessions_open(release, tmp_path):
    services.verify(release, tmp_path / "services")


def test_edits_of_users_files_count_and_old_passwords_stay_out(release, tmp_path):
    services.verify_cluster(release, tmp_path / "nodes")
