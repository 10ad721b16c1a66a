# SPDX-License-Identifier: Apache-2.0
"""Raft snapshots pass between this build and the release, in both directions."""

from types import SimpleNamespace

import pytest

from harness import V5
from harness.cluster import await_equal_tables, running
from harness.sessions import admitted
from harness.snapshots import LONG_TOPIC, fill_log

pytestmark = pytest.mark.full


@pytest.mark.parametrize("upgraded", ((2,), (0, 1)), ids=("from_the_release", "to_the_release"))
def test_a_node_that_missed_purged_entries_gets_a_snapshot(previous, tmp_path, upgraded):
    with running(tmp_path, store="redb", program=previous) as cluster:
        for place in upgraded:
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=None)
            cluster.await_ready()
            cluster.await_votes()
        cluster.nodes[2].stop()
        # These routes make a snapshot of several chunks.
        client, _ = admitted(cluster.nodes[0], V5, "routes", clean=True, block=None)
        for number in range(12):
            client.subscribe(f"{number}/{LONG_TOPIC}")
        others = cluster.nodes[:2]
        fill_log(SimpleNamespace(nodes=others), LONG_TOPIC)
        covered = min(node.metric("corqtt_raft_snapshot_index") for node in others)

        cluster.nodes[2] = cluster.spawn(2, program=None if 2 in upgraded else previous)
        cluster.await_ready()
        cluster.await_votes()
        await_equal_tables(cluster)
        assert cluster.nodes[2].metric("corqtt_raft_snapshot_index") >= covered
