# SPDX-License-Identifier: Apache-2.0
"""HTTP logins and MQTT users that a release has stored. tests/kafka sends its bridge's buffer."""

import pytest

from compatibility import services
from compatibility.archives import releases_with, unpack

pytestmark = pytest.mark.parametrize("release", releases_with(services.ARCHIVE), ids=lambda path: path.name)


def test_logins_users_and_their_sessions_open(release, tmp_path):
    services.verify(unpack(release / services.ARCHIVE, tmp_path / "services"))


def test_edits_of_users_files_that_the_cluster_never_learned_count(release, tmp_path):
    services.verify_cluster(unpack(release / services.CLUSTER_ARCHIVE, tmp_path / "nodes"))
