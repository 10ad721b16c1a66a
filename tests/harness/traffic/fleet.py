# SPDX-License-Identifier: Apache-2.0
"""A small fleet of persistent clients that connects all at once, and what the raft log shows of it."""

import contextlib
import time

from harness import V5, Deadline, unique
from harness.broker import SpawnedBroker
from harness.cluster import Cluster, client
from harness.figure import Figure, Figures
from harness.sessions import UNAVAILABLE
from harness.wire import CONNACK, SUBACK, Wire, connect, disconnect, persistent, subscribe, will_of

SMALL_FLEET = 600
PATIENCE_SECONDS = 60
# the log is at rest when it has not grown for so long
QUIET_SECONDS = 1


def wave(cluster: Cluster, names: list[str], shift: int = 0) -> tuple[int, int]:
    """Client n connects to node n + shift, with a will, and subscribes to its name. When all have, they disconnect. Returns how
    many found their session, and how many attempts were refused."""
    deadline = Deadline("the whole fleet is let in", PATIENCE_SECONDS)
    waiting = {name: (number + shift) % len(cluster.nodes) for number, name in enumerate(names)}
    admitted, present, refusals = [], 0, 0
    while waiting:
        wires = {}
        for name, place in waiting.items():
            with cluster.inside(place):
                wires[name] = Wire(cluster.nodes[place], V5)
        for name, wire in wires.items():
            wire.send(connect(V5, name, keep_alive=0, will=will_of(V5, f"{name}/status", b"offline"), **persistent(V5)))
        for name, wire in wires.items():
            connack = wire.receive(deadline.left())
            if connack is not None and connack.kind == CONNACK and connack.reason == 0:
                wire.send(subscribe(V5, 1, (name, 1)))
                admitted.append(wire)
                present += connack.resumed
                del waiting[name]
            else:
                assert connack is None or connack.reason == UNAVAILABLE, connack
                refusals += 1
                wire.close()
        deadline.pause()
    for wire in admitted:
        assert wire.expect(SUBACK).codes == [1]
    for wire in admitted:
        wire.send(disconnect(V5))
        wire.close()
    return present, refusals


def highest(cluster: Cluster, metric: str) -> int:
    """Among the nodes that run."""
    values = []
    for place, node in enumerate(cluster.nodes):
        if node.process.poll() is None:
            with cluster.inside(place):
                values.append(node.metric(metric))
    return max(values)


def await_rest(cluster: Cluster) -> int:
    """Returns the log's last index once the log has stopped growing."""
    deadline = Deadline("the raft log comes to rest", PATIENCE_SECONDS)
    last, since = None, 0.0
    while last is None or time.monotonic() < since + QUIET_SECONDS:
        if (index := highest(cluster, "corqtt_raft_last_index")) != last:
            last, since = index, time.monotonic()
        deadline.pause()
    return last


def crosses(cluster: Cluster, payload: bytes = b"hello") -> bool:
    """Whether a message from the last node reaches a new subscription at the first."""
    topic = unique("t/")
    with cluster.inside(0):
        subscriber = client(cluster.nodes[0])
    with cluster.inside(2):
        publisher = client(cluster.nodes[2])
    subscriber.subscribe(topic, 1)
    publisher.publish(topic, payload, qos=1)
    return subscriber.expect_message().payload == payload


def serves(cluster: Cluster, name: str, names: list[str], shift: int) -> Figures:
    """The small fleet, whose sessions exist, connects at those nodes."""
    began = time.monotonic()
    present, refusals = wave(cluster, names, shift)
    yield Figure(f"{name}: sessions present ({refusals} refusals, {time.monotonic() - began:.1f} s)", present, "=", len(names))
    yield Figure(f"{name}: a message crosses", crosses(cluster), "=", 1)


def logs(node: SpawnedBroker, text: str) -> bool:
    with contextlib.suppress(AssertionError):
        node.await_lines(lambda lines: any(text in line for line in lines), text, 30)
        return True
    return False
