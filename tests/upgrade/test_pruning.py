# SPDX-License-Identifier: Apache-2.0
"""Pruning in a cluster that still has nodes of a release without it."""

import os
from pathlib import Path

import pytest

from api.pruning import RETAINED, SESSIONS, prune, topics
from api.routes import CLUSTER, eventually
from cluster.churn import PAYLOAD, retain_all
from cluster.sessions import sleeper
from cluster.testbed import running
from cluster.upgrade import level_of
from harness.http import Api

# The protocol level of the first release that prunes.
PRUNING = 9


def test_an_old_node_deletes_retained_messages_and_is_named_for_its_sessions(tmp_path):
    if level_of(previous := Path(os.environ["CORQTT_PREVIOUS_BIN"]).resolve()) >= PRUNING:
        pytest.skip("needs the binary of 0.5.0 or an earlier release")
    with running(tmp_path, program=previous) as cluster:
        cluster.nodes[0].stop()
        cluster.nodes[0] = cluster.spawn(0, program=None)
        cluster.await_ready()
        api = Api(cluster.nodes[0])
        on_new, on_old = (sleeper(node, "t") for node in cluster.nodes[:2])
        retain_all(cluster, "old", 1500, PAYLOAD)

        listing = eventually(
            lambda: api.request("GET", f"{CLUSTER}/clients", offline_for="5ms"), lambda found: found.json, "a client is away"
        )
        assert ([each["id"] for each in listing.json], listing.headers["X-Missing-Nodes"]) == ([on_new], "node2,node3")
        pruned = prune(api, SESSIONS, match="*")
        assert (pruned["deleted"], pruned["missing_nodes"]) == (1, ["node2", "node3"])
        assert all("upgrade it" in problem for problem in pruned["problems"])
        assert [each["id"] for each in api.get(f"{CLUSTER}/clients", state="offline")] == [on_old]

        assert prune(api, RETAINED, filter="#") == {"deleted": 1500, "complete": True, "missing_nodes": [], "problems": []}
        assert [topics(Api(node)) for node in cluster.nodes] == [[]] * 3
