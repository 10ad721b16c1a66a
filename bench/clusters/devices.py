# SPDX-License-Identifier: Apache-2.0
"""A fleet of devices that connect one after the other, and leave a persistent session and a retained state behind."""

import contextlib
import random
import socket
import struct
from collections.abc import Sequence

from harness import DEADLINE, V311
from harness.broker import SpawnedBroker
from harness.wire import PUBACK, ack, connect, disconnect, opened, publish, subscribe

COMMON_FILTER = "fleet/all/cmd"
STATE_BYTES, AT_A_TIME, SAMPLE = 64, 3000, 200
# CONNACK, then SUBACK and PUBACK in either order
CONNACK, SUBACK = bytes([0x20, 2, 0, 0]), bytes([0x90, 4, 0, 1, 1, 1])
ANSWERS = (CONNACK + SUBACK + ack(PUBACK, 2), CONNACK + ack(PUBACK, 2) + SUBACK)
# a closed socket that lingered would keep its port for a minute
NO_LINGER = struct.pack("ii", 1, 0)


def client_id(number: int) -> str:
    return f"device-{number:09}"


def topic(number: int, last_level: str) -> str:
    return f"fleet/{client_id(number)}/{last_level}"


def state(number: int) -> bytes:
    return b"%0*d" % (STATE_BYTES, number)


def greeting(number: int) -> bytes:
    return (
        connect(V311, client_id(number), clean=False)
        + subscribe(V311, 1, (topic(number, "cmd"), 1), (COMMON_FILTER, 1))
        + publish(V311, topic(number, "state"), state(number), qos=1, pid=2, retain=True)
    )


def fill(nodes: Sequence[SpawnedBroker], count: int) -> None:
    """The devices take the nodes in turn."""
    addresses, goodbye = [(node.host, node.port) for node in nodes], disconnect(V311)
    for first in range(0, count, AT_A_TIME):
        sockets = {number: socket.socket() for number in range(first, min(count, first + AT_A_TIME))}
        for number, each in sockets.items():
            each.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
            each.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", int(DEADLINE), 0))
            each.connect(addresses[number % len(addresses)])
        # greetings that arrive together share their commits
        for number, each in sockets.items():
            each.sendall(greeting(number))
        for number, each in sockets.items():
            answer = each.recv(len(ANSWERS[0]), socket.MSG_WAITALL)
            assert answer in ANSWERS, f"{client_id(number)} got {answer.hex()}"
            each.sendall(goodbye)
        for each in sockets.values():
            with each:
                assert not each.recv(1), "a packet after DISCONNECT"


def check(nodes: Sequence[SpawnedBroker], count: int) -> None:
    """The nodes count all sessions and retained messages, and a sample of the devices find their session, filter and state."""
    assert (sessions := sum(node.metric("corqtt_sessions") for node in nodes)) >= count, f"{sessions} sessions are left"
    for node in nodes:
        assert (retained := node.metric("corqtt_retained_messages")) == count, f"{retained} retained messages are left"
    for number in random.Random(count).sample(range(count), min(count, SAMPLE)):
        device, connack = opened(nodes[number % len(nodes)], V311, client_id(number), clean=False)
        with contextlib.closing(device):
            assert connack.resumed, f"{client_id(number)} has lost its session"
            device.send(publish(V311, topic(number, "cmd"), b"own"))
            while device.expect_message().payload != b"own":
                pass
        reader, _ = opened(nodes[0], V311)
        with contextlib.closing(reader):
            reader.subscribe(topic(number, "state"), amid_traffic=True)
            assert reader.expect_message().payload == state(number)
