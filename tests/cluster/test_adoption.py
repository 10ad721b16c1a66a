# SPDX-License-Identifier: Apache-2.0
"""Nodes that share a redis: a live one adopts the sessions of a dead one."""

import contextlib

import pytest

from cluster.faults import stopped
from cluster.keeping import READY_SECONDS, Plan, run
from cluster.sessions import admitted, await_adoption, await_held, leave, payloads_so_far, resumed, sleeper
from harness import V5, unique
from harness.redis import Redis


@pytest.fixture
def redis():
    with contextlib.closing(Redis()) as started:
        yield started


def test_nothing_acknowledged_is_lost_with_a_node_that_never_returns(tmp_path):
    plan = Plan("kill-follower", seconds=0, margin=0.5, rate=20, store="redis", for_good=True)
    figures, details = run(plan, parent=tmp_path)
    print(details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


def test_a_stopped_node_is_adopted_and_begins_anew_without_what_it_had(redis, own_cluster):
    cluster, topic = own_cluster(store="redis", redis=redis, cluster={"holder-timeout": "300s"}), unique("t/")
    first, second, third = cluster.nodes
    early, late = sleeper(third, topic), sleeper(third, topic)
    publisher, _ = admitted(first, V5, unique("c"))
    assert publisher.publish(topic, b"queued", qos=2).reason == 0
    with stopped(cluster, 2, 0):
        assert publisher.publish(topic, b"held", qos=2).reason == 0
        await_adoption(cluster, 2)
        client = resumed(second, V5, early)
        assert [client.expect_message().payload for _ in range(2)] == [b"queued", b"held"]
        leave(client)
    third.await_lines(lambda _: third.starts == 2, "node3 begins anew", READY_SECONDS)
    cluster.await_ready(seconds=READY_SECONDS)
    for node in cluster.nodes:
        await_held(node, [])
    clients = {name: resumed(third, V5, name) for name in (early, late)}
    assert publisher.publish(topic, b"end", qos=2).reason == 0
    assert clients[early].expect_message().payload == b"end"
    assert [clients[late].expect_message().payload for _ in range(3)] == [b"queued", b"held", b"end"]
    assert payloads_so_far(clients[late], admitted(third, V5, unique("c"))[0], topic, 2) == []
