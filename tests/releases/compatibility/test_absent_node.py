# SPDX-License-Identifier: Apache-2.0
"""Two of a release's three nodes start on this build, and store all that they take from then on.

The absent node cannot agree to a higher protocol level, and the snapshots of a low level have no users.
"""

import pytest

from harness import V5
from harness.auth.deployment import ACCEPTED, BAD_LOGIN
from harness.auth.nodes import USERS
from harness.backup import operator
from harness.cluster import Cluster
from harness.login import bearer
from harness.releases.archives import FIXTURES, releases_with, three_nodes, unpack
from harness.sessions import admitted, attempt
from harness.snapshots import LONG_TOPIC, fill_log

PROTOCOL_LEVEL = 10
STORES = {"cluster.tar.xz": "redb", "users-cluster.tar.xz": "redb", "replicas.tar.xz": "fjall"}
ARCHIVES = [release / name for name in STORES for release in releases_with(name)]


class WithUsers(Cluster):
    """Each node has a users file, where `users-cluster.tar.xz` has it."""

    def spawn(self, place, name=None, **settings):
        if not (users := self.directory / f"users{place}/users.yml").exists():
            users.parent.mkdir()
            users.write_text("acl: {'#': 3}\n")
        auth = {"way": 1, "datasource": "file", "conf-path": str(users)}
        return super().spawn(place, name, more={"auth": auth, **operator().settings}, **settings)


def local_users(folder):
    """The content of each file in which a node keeps users outside the replicated state."""
    return {file: file.read_bytes() for name in ("users.yml", "users-seen.json", "last-users.yml") for file in folder.rglob(name)}


def levels(cluster):
    return [node.metric("corqtt_cluster_protocol_level") for node in cluster.nodes]


@pytest.mark.full
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: str(archive.relative_to(FIXTURES)))
def test_a_changed_user_outlasts_a_snapshot_and_a_restart(archive, tmp_path):
    folder = unpack(archive, tmp_path / "nodes")
    settings = {"kind": WithUsers, "absent": 1, "store": STORES[archive.name], "level": "info"}
    old, new = ({"username": "newcomer", "password": password} for password in (b"old", b"new"))
    # The nodes' threads must not each make an operator.
    token = operator().token
    with three_nodes(folder, **settings) as cluster:
        admin = bearer(cluster.nodes[0], token)
        admin.post(USERS, {"username": "newcomer", "password": "old", "allow": True})
        admin.post(f"{USERS}/newcomer/acl", {"topic": "#", "access": 3})
        before_the_change = local_users(folder)
        admin.put(f"{USERS}/newcomer", {"password": "new", "allow": True})
        fill_log(cluster, LONG_TOPIC, **new)
    # Only the snapshot has the new password now.
    for file in local_users(folder):
        file.unlink()
    for file, content in before_the_change.items():
        file.write_bytes(content)
    with three_nodes(folder, **settings) as cluster:
        for node in cluster.nodes:
            assert admitted(node, V5, "new", clean=True, block=None, **new)[1].reason == ACCEPTED
            assert attempt(node, V5, "old", **old)[1].reason == BAD_LOGIN
        assert levels(cluster) == [PROTOCOL_LEVEL] * 2
