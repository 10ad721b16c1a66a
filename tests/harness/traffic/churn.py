# SPDX-License-Identifier: Apache-2.0
"""Clients and topics that come and go in bulk, spread over the nodes, and leave nothing behind."""

import contextlib
import os

from harness import V5
from harness.cluster import client
from harness.wire import (
    CONNACK,
    PUBACK,
    SUBACK,
    UNSUBACK,
    Wire,
    connect,
    disconnect,
    persistent,
    publish,
    subscribe,
    unsubscribe,
    will_of,
)

# how many clients or packets are under way together
CLIENTS_AT_ONCE, PACKETS_AT_ONCE = 200, 500
PAYLOAD = b"x" * 64


def batches(places, count, size):
    """Ranges of the numbers below `count`, each with the place of the node whose turn it is."""
    for turn, first in enumerate(range(0, count, size)):
        yield places[turn % len(places)], range(first, min(first + size, count))


def visit(cluster, name, count):
    """Each client connects with a will, subscribes and leaves. Every second one has a session that expires a second later."""
    for place, numbers in batches(cluster.places, count, CLIENTS_AT_ONCE):
        wires = {number: Wire(cluster.nodes[place], V5) for number in numbers}
        for number, wire in wires.items():
            client_id, session = f"{name}-{number:06}", persistent(V5, 1) if number % 2 else {}
            will = will_of(V5, f"status/{client_id}", b"gone")
            wire.send(connect(V5, client_id, will=will, **session), subscribe(V5, 1, (f"commands/{client_id}", 1)))
        for wire in wires.values():
            assert wire.expect(CONNACK).reason == 0
            assert wire.expect(SUBACK).codes == [1]
            wire.send(disconnect(V5))
            wire.close()


def publish_all(wire, topics, payload, **settings):
    wire.send(*(publish(V5, topic, payload, qos=1, pid=pid, **settings) for pid, topic in enumerate(topics, 1)))
    for _ in topics:
        assert wire.expect(PUBACK).reason < 0x80


def request_and_reply(cluster, root, count):
    """Each topic is subscribed to, gets one message from another node, and is unsubscribed from."""
    askers, services = ([client(node) for node in cluster.nodes] for _ in range(2))
    for place, numbers in batches(cluster.places, count, PACKETS_AT_ONCE):
        asker, topics = askers[place], [f"{root}/{number:08}/response" for number in numbers]
        asker.send(*(subscribe(V5, pid, (topic, 0)) for pid, topic in enumerate(topics, 1)))
        for _ in topics:
            assert asker.expect(SUBACK).codes == [0]
        publish_all(services[place - 1], topics, PAYLOAD)
        assert {asker.expect_message().topic for _ in topics} == set(topics)
        asker.send(*(unsubscribe(V5, pid, topic) for pid, topic in enumerate(topics, 1)))
        for _ in topics:
            assert asker.expect(UNSUBACK).codes == [0]
    for wire in askers + services:
        wire.close()


def retain_all(cluster, root, count, payload, places=None):
    wires = {place: client(cluster.nodes[place]) for place in places or cluster.places}
    for place, numbers in batches(list(wires), count, PACKETS_AT_ONCE):
        publish_all(wires[place], [f"{root}/{number:08}/latest/state" for number in numbers], payload, retain=True)
    for wire in wires.values():
        wire.close()


def clear_retained(cluster, root, count):
    """All topics get a retained message, and then all are cleared."""
    retain_all(cluster, root, count, PAYLOAD)
    retain_all(cluster, root, count, b"")


def disk_bytes(directory):
    """What the files below a directory take on the disk, with the room that is allocated ahead."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(os.path.join(parent, name)).st_blocks * 512
    return total
