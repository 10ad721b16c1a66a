# SPDX-License-Identifier: Apache-2.0
"""Nodes that stand still, or are gone."""

import contextlib
import re
import signal
import time

import pytest

from durability.cluster.links import drop_port
from harness import V5, Deadline, unique
from harness.cluster import PORTS, Cluster, get, running
from harness.faults.nodes import cut_off, follower, leader
from harness.ports import free_ports
from harness.sessions import HASTY, is_logged, namespaces, resumed, sleeper, throughout
from harness.traffic.tally import LEASE_SECONDS
from harness.wire import CONNACK, DISCONNECT, PUBACK, PUBLISH, Wire, connect, persistent, publish
from harness.wire import opened as opened_as


def opened(node):
    wire = Wire(node, V5)
    wire.connect()
    return wire


def lease_end(node):
    return time.monotonic() + float(re.search(r"^corqtt_lease_seconds (.+)$", node.metrics_page(), re.M)[1])


def test_a_node_that_was_killed_comes_back_at_another_address(tmp_path):
    cluster = Cluster(3, directory=tmp_path)
    topic = unique("t/")
    cluster.nodes[0].kill()
    cluster.ports[0] = dict(zip(PORTS, free_ports(len(PORTS))))
    # the others' seed is where it was, and it has none
    cluster.cluster["members"] = []
    cluster.nodes[0] = cluster.spawn(0)
    started, deadline = time.monotonic(), Deadline("every node has a new lease")
    # without a lease, SUBACK promises nothing of other nodes; one from the killed leader may end before it is renewed
    while any(lease_end(node) < max(started + LEASE_SECONDS, time.monotonic()) for node in cluster.nodes):
        deadline.pause()
    for node in cluster.nodes:
        watcher, publisher = opened(node), opened(cluster.nodes[0])
        watcher.subscribe(topic, 1)
        assert publisher.publish(topic, b"found", qos=1).reason == 0
        assert watcher.expect_message().payload == b"found"
        watcher.close()
    cluster.stop()


@contextlib.contextmanager
def stopped(nodes):
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            node.process.send_signal(signal.SIGCONT)


def await_node(node, status, what):
    deadline = Deadline(what)
    while get(node, "/readyz")[0] != status:
        deadline.pause()


def await_cut_off(node):
    await_node(node, 503, "the lease is over")


def test_nothing_is_acknowledged_without_a_majority(cluster):
    """A node that cannot know what others want holds what it would have to acknowledge, and serves the rest."""
    topic = unique("t/")
    watcher, publisher, other = (opened(cluster.nodes[0]) for _ in range(3))
    watcher.subscribe(topic, 1)
    with stopped(cluster.nodes[1:]):
        await_cut_off(cluster.nodes[0])
        publisher.send(publish(V5, topic, b"held", qos=1, pid=1))
        # a clean session need not wait until others know what it wants
        late = opened(cluster.nodes[0])
        late.subscribe(topic, 1)
        other.publish(topic, b"zero")
        for each in (watcher, late):
            found = each.expect(PUBLISH)
            assert (found.payload, found.qos) == (b"zero", 0)
    assert publisher.expect(PUBACK).reason == 0
    for each in (watcher, late):
        assert each.expect_message().payload == b"held"


def test_a_node_that_is_cut_off_leaves_persistent_sessions_alone(cluster):
    """Their clients may be elsewhere by then. Who is connected all the time gets everything afterwards."""
    topic = unique("t/")
    sleeping, _ = opened_as(cluster.nodes[0], V5, unique("c"), **persistent(V5))
    watcher, publisher = (opened(cluster.nodes[0]) for _ in range(2))
    for each in (sleeping, watcher):
        each.subscribe(topic, 1)
    with stopped(cluster.nodes[1:]):
        await_cut_off(cluster.nodes[0])
        publisher.publish(topic, b"zero")
        assert watcher.expect_message().payload == b"zero"
        # neither read
        sleeping.send(publish(V5, topic, b"from it"))
        publisher.publish(topic, b"one more")
        assert watcher.expect_message().payload == b"one more"
    # nor written until now
    assert [sleeping.expect_message().payload for _ in range(3)] == [b"zero", b"one more", b"from it"]
    assert watcher.expect_message().payload == b"from it"


def test_a_node_may_start_without_its_cluster(tmp_path):
    """It lets clean sessions in, and is a node like any other when the others are there."""
    cluster = Cluster(3, directory=tmp_path, cluster={"minority-start": True})
    cluster.await_votes()
    name, topic, stored_topic = unique("c"), unique("t/"), unique("t/")
    stored = sleeper(cluster.nodes[0], stored_topic)
    cluster.kill()
    cluster.nodes[0] = cluster.spawn(0)
    assert get(cluster.nodes[0], "/readyz")[0] == 503
    early, _ = opened_as(cluster.nodes[0], V5, name)
    early.subscribe(topic)
    early.publish(topic, b"zero")
    assert early.expect_message().payload == b"zero"
    kept = Wire(cluster.nodes[0], V5)
    kept.send(connect(V5, unique("c"), **persistent(V5)))
    assert kept.expect(CONNACK).reason == 0x88
    cluster.nodes[1:] = [cluster.spawn(place) for place in (1, 2)]
    await_node(cluster.nodes[0], 200, "it has a lease")
    publisher = opened(cluster.nodes[1])
    publisher.publish(topic, b"from there", qos=1)
    assert early.expect_message().payload == b"from there"
    publisher.publish(stored_topic, b"for the store", qos=1)
    assert resumed(cluster.nodes[0], V5, stored).expect_message().payload == b"for the store"
    opened_as(cluster.nodes[2], V5, name)
    assert early.expect(DISCONNECT).reason == 0x8E
    cluster.stop()


@pytest.mark.full
def test_a_follower_that_returns_after_a_cut_deposes_no_leader(tmp_path):
    with namespaces(3) as network, running(tmp_path, network=network) as cluster:

        def term_of(place):
            with cluster.inside(place):
                return cluster.nodes[place].metric("corqtt_raft_term")

        before = term_of(leader(cluster))
        with cut_off(cluster, follower(cluster), 2 * LEASE_SECONDS):
            pass
        cluster.await_ready()
        assert [term_of(place) for place in cluster.places] == [before] * 3


@pytest.mark.full
def test_a_leader_that_loses_its_majority_answers_every_connect(tmp_path):
    with running(tmp_path) as cluster:
        cluster.await_copies()
        node = cluster.nodes[leader(cluster)]
        leaving, _ = opened_as(node, V5, **persistent(V5))
        for other in set(cluster.nodes) - {node}:
            other.kill()
        # its departure makes a commit that no copy of the store confirms
        leaving.close()
        # the first claim is in flight, so the second one stays queued
        claiming = [Wire(node, V5) for _ in range(2)]
        for wire in claiming:
            wire.send(connect(V5, unique("c"), **persistent(V5)))
            opened(node).expect_alive()
        assert [wire.expect(CONNACK).reason for wire in claiming] == [0x88, 0x88]
        opened(node).expect_alive()


@pytest.mark.parametrize("port, loss", [("bind-port", "notify leave"), ("peer-port", "link to a peer is down")])
def test_a_node_that_is_heard_in_one_way_is_not_dead(tmp_path, port, loss):
    with namespaces(3) as network, running(tmp_path, network=network, cluster=dict(HASTY)) as cluster:
        cluster.await_ready()
        place = follower(cluster)
        marks = {other: cluster.nodes[other].log_mark() for other in range(3) if other != place}
        drop_port(cluster, place, port)
        for other, mark in marks.items():
            cluster.nodes[other].await_line(loss, since=mark)
        for _ in throughout(4):
            assert not is_logged(cluster, "a node is dead")
