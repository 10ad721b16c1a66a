# SPDX-License-Identifier: Apache-2.0
"""Retained messages, which every node of a cluster has."""

import pytest

from harness import V5, Deadline, unique
from harness.cluster import Cluster
from harness.wire import opened


def client(node):
    return opened(node, V5, unique("c"))[0]


def equal(nodes):
    """Waits until all of them retain the same."""
    deadline = Deadline("all nodes retain the same")
    while len({node.metric("corqtt_table_digest", table="retained") for node in nodes}) > 1:
        deadline.pause()


def retain(publisher, topic, payload, qos=1):
    # no matching subscribers (0x10) is as good
    assert publisher.publish(topic, payload, qos=qos, retain=True).reason in (0, 0x10)


def retained(node, topics, count):
    """What a new subscriber of a node gets, by topic: so many messages."""
    wire = client(node)
    wire.subscribe(topics)
    messages = [wire.expect_message() for _ in range(count)]
    assert all(message.retain for message in messages)
    wire.expect_alive()
    return {message.topic: message.payload for message in messages}


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_what_one_node_retains_every_node_has(cluster, qos):
    topic = unique("t/")
    publisher = client(cluster.nodes[0])
    if qos == 0:
        publisher.publish(topic, b"kept", qos=0, retain=True)
        equal(cluster.nodes)
    else:
        # acknowledged when every node has it
        retain(publisher, topic, b"kept", qos)
    for node in cluster.nodes:
        subscriber = client(node)
        subscriber.subscribe(topic, 2)
        message = subscriber.expect_message()
        assert (message.payload, message.qos, message.retain) == (b"kept", qos, True)
    retain(client(cluster.nodes[1]), topic, b"", max(qos, 1))
    for node in cluster.nodes:
        subscriber = client(node)
        subscriber.subscribe(topic, 2)
        subscriber.expect_alive()


def test_a_live_message_comes_once(cluster):
    topic = unique("t/")
    subscribers = [client(node) for node in cluster.nodes]
    for subscriber in subscribers:
        subscriber.subscribe(topic, 1)
    retain(client(cluster.nodes[2]), topic, b"live")
    for subscriber in subscribers:
        message = subscriber.expect_message()
        assert (message.payload, message.retain) == (b"live", False)
        subscriber.expect_alive()


def test_the_newest_wins_on_every_node(cluster):
    """Whoever publishes at the same time, all nodes have the same in the end."""
    base = unique("t")
    publishers = [client(node) for node in cluster.nodes]
    for number in range(100):
        for place, publisher in enumerate(publishers):
            publisher.publish(f"{base}/{number % 10}", b"%d of %d" % (number, place), qos=0, retain=True)
    for publisher in publishers:
        publisher.expect_alive()
    equal(cluster.nodes)
    first, *others = (retained(node, f"{base}/#", 10) for node in cluster.nodes)
    assert len(first) == 10
    assert all(other == first for other in others)


def test_a_node_that_was_away_has_the_newest_of_all(cluster):
    base = unique("t")
    publisher = client(cluster.nodes[0])
    for name in ("stays", "changes", "goes"):
        retain(publisher, f"{base}/{name}", b"old")
    cluster.nodes[2].kill()
    retain(publisher, f"{base}/changes", b"new")
    retain(publisher, f"{base}/goes", b"")
    retain(client(cluster.nodes[1]), f"{base}/comes", b"new")
    expected = {f"{base}/stays": b"old", f"{base}/changes": b"new", f"{base}/comes": b"new"}
    cluster.nodes[2] = cluster.spawn(2)
    equal(cluster.nodes)
    for node in cluster.nodes:
        assert retained(node, f"{base}/#", len(expected)) == expected


def test_a_removal_outlives_those_who_made_it(cluster):
    """Each of the others has started again when a node comes back that still has the message."""
    topic = unique("t/")
    retain(client(cluster.nodes[0]), topic, b"old")
    cluster.nodes[2].kill()
    retain(client(cluster.nodes[0]), topic, b"")
    for place in (0, 1):
        cluster.nodes[place].kill()
        cluster.nodes[place] = cluster.spawn(place)
        # the other one finds out late that its link is gone: what it retains comes over the next, and so do removals
        other = client(cluster.nodes[1 - place])
        retain(other, unique("t/"), b"x")
        equal(cluster.nodes[:2])
        for _ in range(20):
            retain(other, unique("t/"), b"x")
    cluster.nodes[2] = cluster.spawn(2)
    equal(cluster.nodes)
    for node in cluster.nodes:
        subscriber = client(node)
        subscriber.subscribe(topic)
        subscriber.expect_alive()


def test_a_node_that_joins_late_has_all(tmp_path):
    """Without a store too, where a node that was killed comes back with nothing."""
    count = 5_000
    cluster = Cluster(2, directory=tmp_path, store="memory")
    try:
        publisher = client(cluster.nodes[0])
        for number in range(count):
            publisher.publish(f"t/{number}", b"%d" % number, retain=True)
        publisher.expect_alive()
        cluster.nodes.append(cluster.spawn(2))
        cluster.nodes[0].kill()
        cluster.nodes[0] = cluster.spawn(0)
        equal(cluster.nodes)
        for node in cluster.nodes:
            found = retained(node, "t/#", count)
            assert found == {f"t/{number}": b"%d" % number for number in range(count)}
    finally:
        cluster.kill()
