# SPDX-License-Identifier: Apache-2.0
"""Three nodes with a bridge each."""

import collections

import pytest

from harness import V5, unique
from harness.cluster import Cluster, place_of
from harness.outputs.kafka_bridge import Bridge, await_sent, numbers_of, outcome, publish_numbered
from harness.outputs.leaving import leavers
from harness.waiting import await_fact
from harness.wire import disconnect, persistent

COUNT = 300


def test_each_publish_is_in_kafka_once_and_each_client_in_order(kafka, client, tmp_path):
    bridge = Bridge(tmp_path, kafka.address(), extra_fields=True)
    cluster = Cluster(3, directory=tmp_path, at_once=True, more=bridge.keys(), level="info")
    try:
        cluster.await_ready()
        subscribers = [client(node, f"s{at}", **persistent(V5)) for at, node in enumerate(cluster.nodes)]
        for subscriber in subscribers:
            subscriber.subscribe("load/#", 1)
        publishers = {f"p{at}": client(cluster.nodes[at % 3], f"p{at}") for at in range(6)}
        for first in range(0, COUNT, 50):
            for publisher in publishers.values():
                assert set(publish_numbered(publisher, "load", range(first, first + 50))) == {0}
            for subscriber in subscribers:
                for _ in range(50 * len(publishers)):
                    subscriber.expect_message()
        for each in (*subscribers, *publishers.values()):
            each.send(disconnect(V5))
            each.expect_closed()
        # the session moves to another node, which ends none of its subscriptions
        client(cluster.nodes[1], "s0", **persistent(V5)).close()
        for at, node in enumerate(cluster.nodes):
            await_sent(node, 2 * (COUNT + 2) + 3 + (2 if at == 1 else 0))
        cluster.stop()
    finally:
        cluster.kill()

    records, actions = kafka.read(bridge.topic), collections.defaultdict(list)
    for record in records:
        actions[record.json["clientid"]].append((record.json["action"], record.json["node"]))
    for at, client_id in enumerate(publishers):
        assert numbers_of(records, client_id) == list(range(COUNT))
        assert actions[client_id] == [(action, f"node{at % 3 + 1}") for action in ("connect", *["publish"] * COUNT, "disconnect")]
    assert sorted(action for action, _ in actions["s0"]) == ["connect", "connect", "disconnect", "disconnect", "subscribe"]


@pytest.mark.full
@pytest.mark.parametrize(
    ("way", "is_async", "buffer"), [("roster", False, {}), ("ctl", True, {}), ("flag", True, {"disk-bytes": 0})]
)
def test_a_node_leaves_while_kafka_is_down(kafka, gate, tmp_path, way, is_async, buffer):
    routed = unique("routed")
    routes = [{"filter": "routed", "topic": routed}]
    bridge = Bridge(tmp_path, gate.address, is_async=is_async, buffer=buffer, extra_fields=True, routes=routes)
    keys = bridge.keys()
    with leavers(tmp_path, way, lambda _place: keys) as cluster:
        cluster.publish(2, "pump", COUNT)
        cluster.publish(2, "valve", COUNT, topic="routed")
        cluster.leave(2)
        gate.open()
        # each client has a connect and a disconnect too
        await_fact(lambda: sum(outcome(node, "sent") for node in cluster.nodes[:2]) == 2 * (COUNT + 2), "all records are sent")
        cluster.await_healthy()
    for topic in (bridge.topic, routed):
        records = kafka.read(topic)
        assert numbers_of(records) == list(range(COUNT))
        assert {record.json["node"] for record in records} == {"node3"}


@pytest.mark.full
def test_nodes_without_the_bridge_keep_the_records_of_one_that_leaves(kafka, gate, tmp_path):
    bridge = Bridge(tmp_path, gate.address)
    keys = bridge.keys()
    with leavers(tmp_path, "roster", lambda place: keys if place == 2 else {}) as cluster:
        cluster.publish(2, "pump", COUNT)
        cluster.leave(2)
        (queue,) = cluster.queues("kafka")
        assert (queue["state"], queue["count"]) == ("removed", COUNT + 2)
        assert "the output kafka is no longer in the settings" in cluster.ctl.run("status", status=None).stdout

        gate.open()
        cluster.blocks, holder = lambda _place: keys, place_of(queue["node"])
        cluster.nodes[holder].kill()
        cluster.bring_back(holder)
        await_sent(cluster.nodes[holder], COUNT + 2)
    assert numbers_of(kafka.read(bridge.topic)) == list(range(COUNT))
