# SPDX-License-Identifier: Apache-2.0
"""Since when clients are offline, and pruning, across nodes and while one is away."""

from datetime import datetime

import pytest

from harness import LARGE_DEADLINE, V5, V311, Deadline
from harness.backup import url
from harness.cluster import await_equal_tables
from harness.ctl import Ctl
from harness.faults.nodes import leader
from harness.http import CLUSTER, Api
from harness.pruning import RETAINED, SESSIONS, confirm, prune
from harness.sessions import HASTY, admitted, await_adoption, leave, resumed, sleeper
from harness.traffic.churn import PAYLOAD, retain_all
from harness.waiting import until

pytestmark = pytest.mark.full

# With this root, the key of a tombstone has 4 KiB, so a node remembers 4,096 of them.
LONG_ROOT = "x" * 4066
OWN_TOMBSTONES_MAX = 4


def offline(node, **query):
    """By client id, in the order of the list: the node, and the Unix time at which the client left."""
    clients = Api(node).get(f"{CLUSTER}/clients", sort="offline", **{"offline_for": "0"} | query)
    return {each["id"]: (each["node"], datetime.fromisoformat(each["offline_since"]).timestamp()) for each in clients}


def await_offline(node, names, age="5ms"):
    return until(lambda: offline(node, offline_for=age), lambda found: set(found) == set(names), f"{names} are away")


def retained_count(node):
    return Api(node).get("/api/v1/mqtt/retained", page_size=1)["total"]


@pytest.mark.parametrize("event", ["hand-over", "adoption"])
def test_the_time_moves_with_a_session_that_never_expires(own_cluster, tmp_path, event):
    cluster = own_cluster(cluster=dict(HASTY))
    first, _, last = cluster.nodes
    old = sleeper(last, "t", V311)
    _, left_at = await_offline(first, [old], "4s")[old]
    young = sleeper(first, "t", V311)
    if event == "adoption":
        last.kill()
        await_adoption(cluster, 2)
    else:
        Ctl(tmp_path, url(first)).run("remove", "node3", "--wait", "--yes")
    found = await_offline(first, [old, young])
    assert list(found) == [old, young]
    assert found[old][0] != "node3"
    assert found[old][1] == pytest.approx(left_at, abs=2)
    until(lambda: Api(first).get(SESSIONS, match="*")["problems"], [].__eq__, "the node without sessions is not missed")
    assert "ended 2 offline sessions" in Ctl(tmp_path, url(first)).run("sessions", "prune", "--match=*", "--yes").stdout


def test_sessions_end_on_all_nodes_unless_their_clients_have_returned(own_cluster):
    cluster = own_cluster()
    first, second, third = cluster.nodes
    api = Api(first)
    names = [sleeper(node, "$share/g/jobs") for node in cluster.nodes for _ in range(2)]
    assert admitted(first, V5, "publisher", clean=True, block=None)[0].publish("jobs", b"1", qos=1).reason == 0
    await_offline(first, names)
    preview = api.get(SESSIONS, match="c*")
    assert (preview["count"], preview["groups"]) == (6, [{"group": "g", "filter": "jobs", "backlog": 1}])
    assert {each["node"] for each in preview["examples"]} == {"node1", "node2", "node3"}
    back = resumed(third, V5, names[0])
    assert back.expect_message().payload == b"1"
    leave(resumed(first, V5, names[2]))
    assert confirm(api, SESSIONS, preview, match="c*")["deleted"] == 4
    assert list(offline(second)) == [names[2]]
    back.expect_alive()
    assert not admitted(first, V5, names[5])[1].resumed


def test_a_node_that_misses_the_preview_keeps_its_sessions(own_cluster, tmp_path):
    cluster = own_cluster(cluster={"replicas": 1})
    first = cluster.nodes[0]
    names = [sleeper(node, "$share/g/jobs") for node in cluster.nodes]
    await_offline(first, names)
    cluster.nodes[2].stop()
    until(lambda: Api(first).get(SESSIONS, match="*")["missing_nodes"], ["node3"].__eq__, "the others have a lease")
    assert admitted(first, V5, "publisher", clean=True, block=None)[0].publish("jobs", b"1", qos=1).reason == 0
    done = Ctl(tmp_path, url(first)).run("sessions", "prune", "--match=*", "--yes", status=7)
    assert "$share/g/jobs may lose its last member" in done.stderr
    assert "ended 2 offline sessions" in done.stdout
    assert "the sessions of node3" in done.stderr
    cluster.bring_back(2)
    await_offline(first, names[2:])
    skipping = prune(Api(first), SESSIONS, match="*", skip_nodes="node3")
    assert (skipping["deleted"], skipping["missing_nodes"]) == (0, ["node3"])

    # a node does not bring back the sessions that it has ended
    until(lambda: Api(first).get(SESSIONS, match="*")["count"], (1).__eq__, "node3 has a lease")
    assert prune(Api(first), SESSIONS, match="*")["deleted"] == 1
    cluster.nodes[2].kill()
    cluster.bring_back(2)
    cluster.await_ready()
    assert Api(cluster.nodes[2]).get("/api/v1/mqtt/clients")["total"] == 0


def test_a_pruning_that_fails_on_one_node_is_not_complete(own_cluster):
    cluster = own_cluster(cluster={"replicas": 1})
    asked = leader(cluster)
    api, down = Api(cluster.nodes[asked]), (asked + 1) % 3
    await_offline(cluster.nodes[asked], [sleeper(node, "t") for node in cluster.nodes])
    preview = api.get(SESSIONS, match="*")
    cluster.nodes[down].kill()
    answer = confirm(api, SESSIONS, preview, match="*")
    assert (answer["deleted"], answer["complete"], answer["missing_nodes"]) == (2, False, [f"node{down + 1}"])
    cluster.bring_back(down)
    until(lambda: api.get(SESSIONS, match="*")["count"], (1).__eq__, "the node has a lease")
    answer = confirm(api, SESSIONS, preview, match="*")
    assert (answer["deleted"], answer["complete"]) == (1, True)


@pytest.mark.parametrize("sync", ["always", 60_000])
def test_a_confirmed_pruning_survives_a_kill_of_all_nodes(own_cluster, sync):
    cluster = own_cluster(more={"storage-sync": sync})
    names = [sleeper(node, "t") for node in cluster.nodes]
    retain_all(cluster, "old", 10, PAYLOAD)
    # only a stop is sure to store them
    cluster.stop()
    cluster.bring_back(0, 1, 2)
    cluster.await_copies()
    await_offline(cluster.nodes[0], names)
    api = Api(cluster.nodes[0])
    assert prune(api, RETAINED, filter="#")["deleted"] == 10
    assert prune(api, SESSIONS, match="*")["deleted"] == 3
    cluster.kill()
    cluster.bring_back(0, 1, 2)
    cluster.await_ready()
    await_equal_tables(cluster)
    assert [retained_count(node) for node in cluster.nodes] == [0] * 3
    assert [Api(node).get("/api/v1/mqtt/clients")["total"] for node in cluster.nodes] == [0] * 3


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("shards", "root", "count", "remembered"),
    [(1, "old", 100_000, 131_072), (1, LONG_ROOT, 4000, 4096), (2, LONG_ROOT, 5000, 4096)],
    ids=["many", "long", "beyond-the-limit"],
)
def test_a_node_that_was_away_brings_no_pruned_retained_message_back(own_cluster, shards, root, count, remembered):
    """The messages are fresh and the others restart, so only tombstones can keep the messages out."""
    cluster = own_cluster(shards=shards, cluster={"replicas": 1})
    retain_all(cluster, root, count, PAYLOAD)
    await_equal_tables(cluster)
    cluster.nodes[2].kill()
    api = Api(cluster.nodes[0])
    until(lambda: api.request("GET", RETAINED, filter="none").json.get("missing_nodes"), ["node3"].__eq__, "a lease")
    cluster.await_ready(0, 1)
    pruned = prune(api, RETAINED, filter="#")
    assert pruned["missing_nodes"] == ["node3"]
    # the broker's own topics can take some of the room: it clears the name of the leader during an election
    assert min(count, remembered - OWN_TOMBSTONES_MAX) <= pruned["deleted"] <= min(count, remembered)
    assert pruned["complete"] == (count <= remembered)
    assert any("can remember no more" in problem for problem in pruned["problems"]) == (count > remembered)
    for node in cluster.nodes[:2]:
        node.kill()
    cluster.bring_back(0, 1, 2)
    left, deadline = count - pruned["deleted"], Deadline("node3 has caught up", LARGE_DEADLINE)
    while (counts := [retained_count(node) for node in cluster.nodes]) != [left] * 3:
        assert counts[:2] == [left] * 2, "a message has come back"
        deadline.pause()
    await_equal_tables(cluster)
    assert [retained_count(node) for node in cluster.nodes] == [left] * 3
    cluster.await_ready()
    assert prune(Api(cluster.nodes[2]), RETAINED, filter="#")["deleted"] == left
