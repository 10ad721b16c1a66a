# SPDX-License-Identifier: Apache-2.0
"""Persistent clients get their sessions while a node stops, has just been killed, or has lost its links."""

import time

import pytest

from durability.cluster.links import drop_port
from harness import V5, Deadline, unique
from harness.cluster import get, place_of, running
from harness.faults.nodes import leader
from harness.sessions import (
    ADOPTION_SECONDS,
    HASTY,
    admitted,
    asking,
    attempt,
    await_adoption,
    is_logged,
    is_unanswered,
    leave,
    namespaces,
    payloads_so_far,
    resumed,
    sleeper,
)
from harness.wire import DISCONNECT, opened

# no timeout can be the reason why a client is let in
PATIENT = {"dead-node-timeout": "300s", "holder-timeout": "300s"}
# the bounds in seconds hold on a machine that is not overloaded
FULL = pytest.mark.full


def subscribers(node, topic, count):
    clients = {name: admitted(node, V5, name)[0] for name in (unique("c") for _ in range(count))}
    for client in clients.values():
        client.subscribe(topic, 1)
    return clients


def await_connected(node, count):
    deadline = Deadline(f"the cluster counts {count} connected clients")
    while get(node, "/api/v1/cluster/stat/online") != (200, count):
        deadline.pause()


@pytest.mark.parametrize("seconds", (None, pytest.param(2, marks=FULL)))
def test_a_node_that_stops_hands_over_the_sessions_of_connected_clients(own_cluster, seconds):
    cluster, topic = own_cluster(cluster=PATIENT), unique("t/")
    first, second, third = cluster.nodes
    # a disconnect reaches the Raft log later than the client sees it, and the hand-over goes by the log
    [(offline, wire)] = subscribers(third, topic, 1).items()
    await_connected(third, 1)
    leave(wire)
    await_connected(third, 0)
    clients = subscribers(third, topic, 4)
    await_connected(third, 4)
    publisher, _ = opened(first)
    publisher.publish(topic, b"before", qos=1)
    for client in clients.values():
        client.expect_message(acknowledge=False)
    began = time.monotonic()
    third.terminate()
    for client in clients.values():
        client.expect(DISCONNECT)
        client.close()
    if seconds is None:
        # without the hand-over, a client could still fetch its session from a node that has not exited yet
        third.wait()
    back = [resumed((first, second)[number % 2], V5, name) for number, name in enumerate(clients)]
    took = time.monotonic() - began
    print(f"all are back {took:.2f} s after SIGTERM")
    assert seconds is None or took <= seconds
    publisher.publish(topic, b"after", qos=1)
    assert third.wait() == 0
    for client in back:
        assert [client.expect_message().payload for _ in range(2)] == [b"before", b"after"]
    assert is_unanswered(asking(first, V5, offline), 0.5), "the session of an offline client stays with the node"


def test_nodes_that_stop_together_keep_their_sessions(own_cluster):
    """A node that waited for a peer would take longer than this test waits for it."""
    cluster, topic = own_cluster(cluster=PATIENT, mqtt={"limits": {"drain-timeout": "600s"}}), unique("t/")
    clients = [subscribers(node, topic, 2) for node in cluster.nodes]
    for node in cluster.nodes:
        node.terminate()
    for client in (client for of_node in clients for client in of_node.values()):
        client.expect(DISCONNECT)
        client.close()
    assert [node.wait() for node in cluster.nodes] == [0, 0, 0]
    cluster.bring_back(0, 1, 2)
    for node, names in zip(cluster.nodes, clients, strict=True):
        for name in names:
            resumed(node, V5, name)


@pytest.mark.parametrize(
    "role, seconds, share",
    (
        ("follower", None, ""),
        pytest.param("follower", 5, "", marks=FULL),
        pytest.param("leader", 5, "", marks=FULL),
        pytest.param("leader", 5, "$share/group/", marks=FULL),
    ),
)
def test_a_session_moves_between_healthy_nodes_after_a_third_was_killed(own_cluster, role, seconds, share):
    cluster, topic = own_cluster(cluster=PATIENT), unique("t/")
    name_of_victim = next(each["name"] for each in get(cluster.nodes[0], "/cluster/ms")[1] if each["raft"] == role)
    victim = cluster.nodes[place_of(name_of_victim)]
    old, new = (node for node in cluster.nodes if node is not victim)
    name = sleeper(old, share + topic)
    opened(victim)[0].publish(topic, b"queued", qos=1)
    victim.kill()
    began = time.monotonic()
    client, connack = attempt(new, V5, name) if seconds else admitted(new, V5, name)
    took = time.monotonic() - began
    print(f"the move took {took:.2f} s")
    assert (connack.reason, connack.resumed) == (0, True)
    assert seconds is None or took <= seconds
    assert client.expect_message().payload == b"queued"
    assert payloads_so_far(client, opened(old)[0], topic, 1) == []


@pytest.mark.parametrize("is_at_leader", (False, pytest.param(True, marks=FULL)))
def test_the_sessions_of_a_node_that_only_gossip_hears_are_adopted(tmp_path, is_at_leader):
    with namespaces(3) as network, running(tmp_path, network=network, cluster=dict(HASTY)) as cluster:
        leads, topic = leader(cluster), unique("t/")
        lost, third = (leads + 1) % 3, (leads + 2) % 3
        with cluster.inside(lost):
            name = sleeper(cluster.nodes[lost], topic)
        place = leads if is_at_leader else third
        with cluster.inside(place):
            publisher, _ = opened(cluster.nodes[place])
            assert publisher.publish(topic, b"before", qos=1).reason == 0
            drop_port(cluster, lost, "peer-port")
            assert publisher.publish(topic, b"during", qos=1).reason == 0
            await_adoption(cluster, lost)
            client = resumed(cluster.nodes[place], V5, name)
            assert payloads_so_far(client, publisher, topic, 1) == [b"before", b"during"]
            leave(client)
        network.heal()
        # the copies are complete before the node has restarted, and it listens on another port afterwards
        returned = cluster.nodes[lost]
        returned.await_lines(lambda _: returned.starts == 2, "the node begins anew", ADOPTION_SECONDS)
        cluster.await_copies(lost, ADOPTION_SECONDS)
        with cluster.inside(lost):
            assert payloads_so_far(resumed(returned, V5, name), publisher, topic, 1) == []


@FULL
def test_without_copies_the_clients_of_a_node_that_only_gossip_hears_get_new_sessions(tmp_path):
    keys = HASTY | {"replicas": 1, "holder-timeout": "3s"}
    with namespaces(3) as network, running(tmp_path, network=network, cluster=keys) as cluster:
        leads = leader(cluster)
        lost, third = (leads + 1) % 3, (leads + 2) % 3
        with cluster.inside(lost):
            name = sleeper(cluster.nodes[lost], unique("t/"))
        drop_port(cluster, lost, "peer-port")
        with cluster.inside(third):
            deadline = Deadline("the holder counts as down", ADOPTION_SECONDS)
            while not is_logged(cluster, "has been silent for holder-timeout"):
                deadline.pause()
            assert not admitted(cluster.nodes[third], V5, name)[1].resumed
