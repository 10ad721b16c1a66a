# SPDX-License-Identifier: Apache-2.0
"""Wills whose node is gone."""

from harness import V5, Deadline, unique
from harness.cluster import get
from harness.wire import disconnect, opened, persistent, properties, will_of


def with_will(node, topic, *, name=None, delay=0, payload=b"gone", **settings):
    """A client with a will, which every node has behind its SUBACK."""
    will = will_of(V5, topic, payload, properties(will_delay=delay, message_expiry=600))
    wire, connack = opened(node, V5, name or unique("c"), will=will, will_qos=1, **settings)
    assert connack.reason == 0
    wire.subscribe(unique("t/"))
    return wire


def messages_until(watcher, end):
    """Topics of what comes before the message on `end`."""
    found = []
    while (message := watcher.expect_message()).topic != end:
        assert message.payload == b"gone"
        found.append(message.topic)
    return found


def fence(cluster, watchers, base):
    end = f"{base}/end-{unique('')}"
    sender, _ = opened(cluster.nodes[0], V5, unique("c"))
    sender.publish(end, b"", qos=1)
    return [sorted(messages_until(watcher, end)) for watcher in watchers]


def test_a_will_above_will_row_max_is_warned_of(cluster):
    name = unique("c")
    with_will(cluster.nodes[0], unique("t/"), name=name, payload=bytes(17 << 10)).close()
    cluster.nodes[0].await_line("larger than will-row-max", name)


def test_wills_of_a_dead_node_are_sent_once(cluster):
    """Whichever node sends them, also when the dead one is back with what its store kept; one that its client took back, or
    that was sent, is not sent."""
    base = unique("t")
    watchers = [opened(node, V5, unique("c"))[0] for node in cluster.nodes[:2]]
    for watcher in watchers:
        watcher.subscribe(f"{base}/#", 1)
    victim = cluster.nodes[2]
    kept = persistent(V5)
    clients = [
        with_will(victim, f"{base}/clean"),
        with_will(victim, f"{base}/kept", **kept),
        with_will(victim, f"{base}/late", delay=1, **kept),
    ]
    left = with_will(victim, f"{base}/left")
    left.send(disconnect(V5))
    left.expect_closed()
    dropped = with_will(victim, f"{base}/dropped")
    dropped.close()
    for watcher in watchers:
        assert watcher.expect_message().topic == f"{base}/dropped"
    # behind this SUBACK every node knows that it was sent
    clients[0].subscribe(unique("t/"))
    victim.kill()
    for watcher in watchers:
        found = [watcher.expect_message().topic for _ in clients]
        assert sorted(found) == [f"{base}/clean", f"{base}/kept", f"{base}/late"]
    cluster.nodes[2] = cluster.spawn(2)
    deadline = Deadline("the node is back")
    while get(cluster.nodes[2], "/readyz")[0] != 200:
        deadline.pause()
    assert fence(cluster, watchers, base) == [[], []]


def test_a_will_is_void_when_its_session_goes_on(cluster):
    """[MQTT5-3.1.3-9]: its client is back before the delay is over, on the node that has its session."""
    base, name = unique("t"), unique("c")
    watcher, _ = opened(cluster.nodes[0], V5, unique("c"))
    watcher.subscribe(f"{base}/#", 1)
    clients = [
        with_will(cluster.nodes[2], f"{base}/void", name=name, delay=60, **persistent(V5)),
        with_will(cluster.nodes[2], f"{base}/clean"),
    ]
    cluster.nodes[2].kill()
    # connected to the end: a node that dies while it sends a will itself may leave it to be sent again
    for client in clients:
        client.expect_closed()
    assert watcher.expect_message().topic == f"{base}/clean"
    cluster.nodes[2] = cluster.spawn(2)
    back, connack = opened(cluster.nodes[2], V5, name, **persistent(V5))
    assert connack.resumed
    back.subscribe(unique("t/"))
    assert fence(cluster, [watcher], base) == [[]]
