# SPDX-License-Identifier: Apache-2.0
"""Old and sloppy clients: what their own protocol version allows is served, as mosquitto serves it."""

import contextlib
import socket
import subprocess
import types

import pytest

from harness import DEADLINE, V5, V31, V311, unique
from harness import wire as w
from harness.command_line import until
from harness.ports import free_ports
from harness.transport import LOOPBACK, Endpoint

MIB = 1 << 20


def first(byte, data):
    return bytes([byte]) + data[1:]


def padded(data, count=1):
    """A short packet with `count` needless bytes in its Remaining Length."""
    return bytes([data[0], data[1] | 0x80]) + b"\x80" * (count - 1) + b"\0" + data[2:]


def hello(version):
    return w.connect(version, unique("c"))


# What the client sends, and the types of the packets that it gets after CONNACK.
SLOPPY = {
    "long-client-id": (V31, lambda: [w.connect(V31, unique("c").ljust(36, "x"))], []),
    "connect-flags": (V31, lambda: [first(0x12, hello(V31))], []),
    "connect-flags-like-tls": (V31, lambda: [first(0x16, hello(V31))], []),
    "pubrel-flags": (V31, lambda: [hello(V31), w.publish(V31, "a", qos=2, pid=1), b"\x60\x02\0\1"], [w.PUBREC, w.PUBCOMP]),
    "subscribe-flags": (V31, lambda: [hello(V31), first(0x80, w.subscribe(V31, 1, ("b", 0)))], [w.SUBACK]),
    "unsubscribe-flags": (V31, lambda: [hello(V31), first(0xA0, w.unsubscribe(V31, 1, "b"))], [w.UNSUBACK]),
    "ping-flags": (V31, lambda: [hello(V31), b"\xc2\0"], [w.PINGRESP]),
    "dup-with-qos-0": (V31, lambda: [hello(V31), w.publish(V31, "a", dup=True)], []),
    "padded-connect": (V311, lambda: [padded(hello(V311))], []),
    "padded-publish": (V311, lambda: [hello(V311), padded(w.publish(V311, "a", qos=1, pid=1), 3)], [w.PUBACK]),
    "padded-subscribe": (V31, lambda: [padded(hello(V31), 2), padded(w.subscribe(V31, 1, ("b", 0)))], [w.SUBACK]),
}


def expect_served(server, name):
    version, packets, answers = SLOPPY[name]
    with contextlib.closing(w.Wire(server, version)) as client:
        client.send(*packets())
        assert client.expect(w.CONNACK).reason == 0
        for kind in answers:
            client.expect(kind)
        client.expect_alive()


@pytest.mark.parametrize("name", SLOPPY)
def test_a_sloppy_client_is_served(broker, name):
    expect_served(broker, name)


@pytest.mark.full
def test_mosquitto_serves_the_same_clients(tmp_path):
    """In the full tier only, since the answer depends on the installed version of mosquitto."""
    (port,) = free_ports(1)
    (tmp_path / "m.conf").write_text(f"listener {port} {LOOPBACK}\nallow_anonymous true\n")

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex((LOOPBACK, port)) == 0

    with subprocess.Popen(["/usr/sbin/mosquitto", "-c", tmp_path / "m.conf"], stderr=subprocess.DEVNULL) as process:
        try:
            until(listens, "mosquitto listens")
            for name in SLOPPY:
                expect_served(types.SimpleNamespace(endpoint=Endpoint("tcp", LOOPBACK, port)), name)
        finally:
            process.kill()


def test_5_0_still_needs_the_shortest_length(wire):
    client = wire(V5)
    client.send(padded(hello(V5)))
    assert client.expect(w.CONNACK).reason == 0x81


def test_an_unknown_protocol_level_gets_return_code_1(wire):
    client = wire(V311)
    client.send(w.connect(V5, "c", level=6))
    assert client.socket.recv(16) == b"\x20\x02\x00\x01"


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_a_message_with_expiry_0_is_delivered_at_once_and_never_queued(tmp_path, spawn, wire, qos):
    broker = spawn(shards=2, arguments=["--storage-way=redb", f"--storage-path={tmp_path}"])
    # enough of them for both shards; half with sessions in the store
    present = [wire(V5, broker) for _ in range(8)]
    for number, client in enumerate(present):
        client.connect(**(w.persistent(V5) if number % 2 else {}))
        client.subscribe("t", qos)
    away, publisher = wire(V5, broker), wire(V5, broker)
    away.connect("away", **w.persistent(V5))
    away.subscribe("t", 1)
    away.send(w.disconnect(V5))
    away.expect_closed()
    publisher.connect()
    publisher.publish("t", b"now", qos=qos, retain=True, block=w.properties(message_expiry=0))
    for client in present:
        assert client.expect_message().payload == b"now"
    publisher.publish("t", b"later", qos=1)
    back = wire(V5, broker)
    back.connect("away", **w.persistent(V5))
    assert back.expect_message().payload == b"later"
    back.subscribe("t")
    back.expect_alive()


def test_a_retained_message_of_2_mb_is_delivered(wire):
    client, topic, payload = wire(V311), unique("t"), b"x" * 2_000_000
    client.send(hello(V311), w.publish(V311, topic, payload, qos=1, pid=1, retain=True))
    client.expect(w.CONNACK)
    client.expect(w.PUBACK)
    client.subscribe(topic)
    assert client.expect_message().payload == payload


def test_before_login_a_packet_has_1_mib_unless_the_key_is_set(broker, roomy, wire):
    large = w.connect(V5, unique("c"), block=w.properties(*[("user_property", ("k", "v" * 60_000))] * 18))
    assert len(large) > MIB
    refused, served = wire(V5, broker), wire(V5, roomy)
    refused.send(large[:5])
    refused.expect_closed()
    served.send(large)
    assert served.expect(w.CONNACK).reason == 0


@pytest.mark.parametrize(("cookie_kib", "status"), [(12, b"101"), (31, b"101"), (33, b"431")])
def test_a_websocket_upgrade_may_have_32_kib(spawn, cookie_kib, status):
    endpoint = spawn(flags={"ws": f"{LOOPBACK}:0"}).endpoints[-1]
    head = (
        "GET / HTTP/1.1\r\nHost: h\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
        f"Sec-WebSocket-Key: {'A' * 22}==\r\nSec-WebSocket-Protocol: mqtt\r\nCookie: a={'x' * 1024 * cookie_kib}\r\n\r\n"
    )
    with socket.create_connection((endpoint.host, endpoint.port), DEADLINE) as connection:
        connection.sendall(head.encode())
        assert connection.recv(100).split()[1] == status
