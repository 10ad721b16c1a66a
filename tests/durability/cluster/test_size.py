# SPDX-License-Identifier: Apache-2.0
"""Nodes with the most shards, and a cluster with more than twelve nodes."""

import contextlib
import random

import pytest

from durability.cluster.test_placement import SEED, deliver, factors
from harness import V5, unique
from harness.client import World
from harness.cluster import await_equal_tables, get
from harness.faults.keeping import Plan, run
from harness.sessions import admitted, await_held, payloads_so_far, resumed, sleeper

# with so many shards, the streams to all peers have numbers above 63
SHARDS_MAX = 64
NODES = 16

pytestmark = pytest.mark.full


def test_qos_2_between_nodes_of_64_shards_outlives_a_crash_of_both(own_cluster):
    cluster, topic = own_cluster(shards=SHARDS_MAX, cluster={"link-stall": "1s"}), unique("t/")
    sessions = [(place, sleeper(cluster.nodes[place], topic)) for place in (0, 1, 2) for _ in range(4)]
    sessions.append((2, sleeper(cluster.nodes[2], f"$share/g/{topic}")))
    name, payloads = unique("c"), [b"%d" % number for number in range(6)]
    publisher, _ = admitted(cluster.nodes[1], V5, name)
    for payload in payloads[:3]:
        assert publisher.publish(topic, payload, qos=2).reason == 0
    cluster.nodes[2].kill()
    for payload in payloads[3:]:
        assert publisher.publish(topic, payload, qos=2).reason == 0
    await_held(cluster.nodes[1], ["node3"], messages=3)
    cluster.nodes[1].kill()
    cluster.bring_back(1, 2)
    await_held(cluster.nodes[1], [])

    publisher = resumed(cluster.nodes[1], V5, name)
    clients = [resumed(cluster.nodes[place], V5, session) for place, session in sessions]
    assert payloads_so_far(clients[0], publisher, topic, 2) == payloads
    for client in clients[1:]:
        *got, marker = (client.expect_message().payload for _ in range(len(payloads) + 1))
        assert (got, marker[:3]) == (payloads, b"end")


@pytest.mark.parametrize("fault", ["kill-follower", "kill-old-holder"])
def test_nodes_of_64_shards_lose_nothing_that_is_under_way(tmp_path, fault):
    figures, details = run(Plan(fault, seconds=4, margin=1.5, rate=20, shards=SHARDS_MAX), parent=tmp_path)
    print(details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


# A minute alone on two cores, and five beside the other workers. Each wait has its own deadline.
@pytest.mark.timeout(900)
def test_16_nodes_form_a_cluster_and_deliver_each_message_once(own_cluster):
    cluster = own_cluster(count=NODES)
    await_equal_tables(cluster)
    for node in cluster.nodes:
        members = get(node, "/cluster/ms")[1]
        assert len(members) == NODES
        assert sum(member["raft"] != "learner" for member in members) == 5

    for qos in (0, 1, 2):
        topic = unique("t/")
        clients = [admitted(node, V5, unique("c"))[0] for node in cluster.nodes]
        for client in clients:
            client.subscribe(topic, 2)
        for place, node in enumerate(cluster.nodes):
            publisher, _ = admitted(node, V5, unique("c"))
            payloads = [b"%d %d" % (place, number) for number in range(3)]
            for payload in payloads:
                publisher.publish(topic, payload, qos=qos)
            for client in clients:
                assert [client.expect_message().payload for _ in payloads] == payloads
        for client in clients:
            client.expect_alive()

    with contextlib.ExitStack() as stack:
        worlds = [stack.enter_context(contextlib.closing(World(node, V5))) for node in cluster.nodes]
        for world in worlds:
            world.loop = worlds[0].loop
        draw, choices = random.Random(SEED), factors(NODES)
        for _ in range(100):
            deliver(worlds, {name: draw.choice(values) for name, values in choices.items()})
