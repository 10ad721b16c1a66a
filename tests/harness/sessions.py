# SPDX-License-Identifier: Apache-2.0
"""Steps that tests of persistent sessions in a cluster share."""

import contextlib
import selectors
import subprocess
import time

import pytest

from . import V5, Deadline, unique
from .cluster import get
from .namespaces import Namespaces
from .wire import CONNACK, Wire, connect, disconnect, persistent

UNAVAILABLE, TAKEN_OVER = 0x88, 0x8E
# at most; it takes about 15 with a `dead-node-timeout` of 10
ADOPTION_SECONDS = 90
# the shortest that a node takes
HASTY = {"lease": "1s", "dead-node-timeout": "3s"}
BANNED = 0x8A


def unavailable(version):
    """What CONNACK says to a client that is to try again."""
    return UNAVAILABLE if version == V5 else 3


def asking(node, version, name, **settings):
    """A connection that has sent its CONNECT, persistent unless the settings say otherwise."""
    wire = Wire(node, version)
    wire.send(connect(version, name, keep_alive=0, **persistent(version) | settings))
    return wire


def attempt(node, version, name, **settings):
    """A connection as from `asking`, and its CONNACK, whatever that says."""
    wire = asking(node, version, name, **settings)
    return wire, wire.expect(CONNACK)


def is_unanswered(wire, seconds):
    """Whether the node neither answers nor closes for so long."""
    with selectors.PollSelector() as selector:
        selector.register(wire.socket, selectors.EVENT_READ)
        return not selector.select(seconds)


def admitted(node, version, name, **settings):
    """The first attempt that succeeds: on a busy machine a node may be without a lease for a moment."""
    deadline = Deadline(f"{name} is let in")
    while True:
        wire = asking(node, version, name, **settings)
        if (connack := wire.receive()) is not None:
            assert (connack.kind, connack.reason) in ((CONNACK, 0), (CONNACK, unavailable(version))), connack
            if connack.reason == 0:
                return wire, connack
        wire.close()
        deadline.pause()


def resumed(node, version, name, **settings):
    wire, connack = admitted(node, version, name, **settings)
    assert connack.resumed, f"the session of {name} is gone"
    return wire


def leave(wire, reason=None, block=None):
    """DISCONNECT; returns once the node has read it."""
    wire.send(disconnect(wire.version, reason, block))
    wire.expect_closed()
    wire.close()


def sleeper(node, topic_filter, version=V5, **settings):
    """The name of a new session with this subscription, whose client is away."""
    name = unique("c")
    wire, _ = admitted(node, version, name, **settings)
    wire.subscribe(topic_filter, 2)
    leave(wire)
    return name


def payloads_so_far(wire, publisher, topic, qos):
    """What comes before a marker that is published now."""
    marker = unique("end").encode()
    assert publisher.publish(topic, marker, qos=qos).reason == 0
    return list(iter(lambda: wire.expect_message().payload, marker))


def namespaces(count):
    """A context with so many networks; the test is skipped where there can be none."""
    try:
        return contextlib.closing(Namespaces(count))
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("faults of the network need root, iproute2 and nftables")


def throughout(seconds):
    """Moments to look at what has to outlast a timeout."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(0.1)
        yield


def is_logged(cluster, words):
    return any(words in line for node in cluster.nodes for line in list(node.lines))


def await_adoption(cluster, place):
    """Returns once another node has all sessions of this one."""
    deadline = Deadline(f"node{place + 1} is adopted", ADOPTION_SECONDS)
    said = f"all sessions of a dead node are adopted node=node{place + 1}"
    while not is_logged(cluster, said):
        deadline.pause()


def await_held(node, peers, messages=1):
    """What a node says of its outboxes, once it has so many messages or more for each of these peers, and none for others."""
    deadline = Deadline(f"outboxes for {peers}")
    while True:
        status, held = get(node, "/api/v1/cluster/held")
        assert status == 200, held
        if [each["node"] for each in held] == peers and all(each["messages"] >= messages for each in held):
            return held
        deadline.pause()
