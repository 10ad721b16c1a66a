# SPDX-License-Identifier: Apache-2.0
"""Which secret files make nodes one cluster."""

import pytest

from harness.cluster import Cluster, get

COMMENT = "# the secret of the corqtt cluster"
OURS, THEIRS = "a" * 32, "b" * 32


@pytest.mark.parametrize(
    ("text", "members"),
    [
        (f"{COMMENT}\n{THEIRS}\n", ["node2"]),
        (f"\ufeff# saved on Windows\r\n\r\n{OURS} \r\n", ["node1", "node2"]),
    ],
    ids=["same-comment", "same-secret"],
)
def test_nodes_link_by_their_secrets_and_not_by_their_comments(tmp_path, text, members):
    first, second = tmp_path / "first", tmp_path / "second"
    first.write_text(f"{COMMENT}\n{OURS}\n")
    second.write_bytes(text.encode())
    cluster = Cluster(1, directory=tmp_path, at_once=True, cluster={"secret-file": str(first)})
    try:
        # it joins the first node if it can, and founds a cluster of its own otherwise
        cluster.cluster = {"secret-file": str(second), "raft-bootstrap": True}
        cluster.nodes.append(cluster.spawn(1))
        assert sorted(each["name"] for each in get(cluster.nodes[1], "/cluster/ms")[1]) == members
    finally:
        cluster.kill()
