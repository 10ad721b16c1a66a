# SPDX-License-Identifier: Apache-2.0
"""Three nodes with a bridge each."""

import collections

from harness import V5
from harness.backup import Operator, url
from harness.cluster import Cluster
from harness.ctl import Ctl
from harness.ports import free_ports
from harness.wire import disconnect, persistent
from kafka.bridge import Bridge, await_sent, numbers_of, publish_numbered

COUNT = 300


def test_each_publish_is_in_kafka_once_and_each_client_in_order(kafka, client, tmp_path):
    bridge = Bridge(tmp_path, kafka.address(), extra_fields=True)
    # the default, which has the node's name in it
    del bridge.settings["buffer"]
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
            assert (node.directory / f"data/node{at + 1}/bridge/bridge.redb").exists()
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


def test_a_removal_names_the_records_that_would_stay_behind(client, tmp_path):
    operator, bridge = Operator(tmp_path), Bridge(tmp_path, f"127.0.0.1:{free_ports(1)[0]}")
    del bridge.settings["buffer"]
    cluster = Cluster(2, directory=tmp_path, at_once=True, more=bridge.keys() | operator.settings)
    try:
        cluster.await_ready()
        publish_numbered(client(cluster.nodes[1]), "load", range(3))
        ctl = Ctl(tmp_path, url(cluster.nodes[0]), "--token-file", operator.token_file)
        assert "node2 has records for the Kafka topic" in ctl.run("remove", "node2", status=6).stderr
    finally:
        cluster.kill()
