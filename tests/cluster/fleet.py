# SPDX-License-Identifier: Apache-2.0
"""A small fleet of persistent clients that connects all at once, and what the raft log shows of it."""

import time

from cluster.sessions import UNAVAILABLE
from harness import V5, Deadline
from harness.cluster import Cluster
from harness.wire import CONNACK, SUBACK, Wire, connect, disconnect, persistent, subscribe, will_of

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
