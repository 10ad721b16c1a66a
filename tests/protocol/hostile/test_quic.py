# SPDX-License-Identifier: Apache-2.0
"""Hostile input over QUIC: the attacks of the TCP listener through `corqtt-bench quic-tunnel`, and QUIC's own with aioquic."""

import contextlib
import dataclasses
import os
import random
import re
import signal
import socket
import subprocess
import time

import pytest
from aioquic.buffer import Buffer
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.packet import QuicErrorCode, QuicPacketType, pull_quic_header

from harness import DEADLINE, V5, Deadline, certificates
from harness import wire as mqtt
from harness.broker import TARGET, external
from harness.quic import Connection, Refused
from harness.traffic.witness import witnessed
from harness.transport import Endpoint
from protocol.hostile.attacks import ATTACKS, MIB, Attack
from protocol.hostile.stage import Attacker, Target, answers, settled, sockets

pytestmark = [pytest.mark.full, pytest.mark.skipif(external() is not None, reason="needs a broker of its own settings")]

STREAMS_MAX = 100
UNUSED_MAX = 1024
# The others attack a listener of another kind.
OVER_QUIC = [name for name, attack in ATTACKS.items() if not attack.listeners]


@contextlib.contextmanager
def attacked(attack):
    """A broker that serves a TCP and a QUIC client throughout the block, stays within memory-max, and ends well."""
    target = Target(dataclasses.replace(attack, listeners=("quic",)), small=True)
    try:
        over_quic = target.endpoints[1]
        with witnessed(target, newcomers=attack.newcomers) as tcp, witnessed(over_quic, newcomers=False) as quic:
            yield target
            deadline = Deadline("both well-behaved clients are served")
            while not (tcp.served > 20 and quic.served > 20 or tcp.faults or quic.faults):
                deadline.pause()
        assert tcp.faults + quic.faults == []
        answers(target)
        answers(over_quic)
        assert target.peak_bytes() < target.memory_max
    except BaseException:
        print(target.log_tail(30))
        target.kill()
        raise
    target.stop()


def own(limits=None, **needs):
    """The broker for an attack that the test makes by itself."""
    return attacked(Attack("quic", None, {}, {}, limits or {}, **needs))


@contextlib.contextmanager
def tunnel(target):
    """The tunnel's process, and the TCP address that it carries to the QUIC listener."""
    program = os.environ.get("CORQTT_BENCH", TARGET / "ci/corqtt-bench")
    command = [program, "quic-tunnel", "--to={}:{}".format(*target.udp_address), f"--ca={certificates.authority().ca}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            host, _, port = process.stdout.readline().rpartition(":")
            yield process, (host, int(port))
        finally:
            process.kill()


def await_limit(target, *reasons, count=1):
    series = re.compile(rf'^corqtt_limits_reached_total{{.*reason="(?:{"|".join(reasons)})"}} (\d+)$', re.MULTILINE)
    deadline = Deadline(f"the limits {reasons} are reached {count} times")
    while sum(map(int, series.findall(target.metrics()))) < count:
        deadline.pause()


class Lawless(Connection):
    """Ignores the broker's transport parameters."""

    def send_on(self, stream, data):
        def send():
            self._quic._remote_max_streams_bidi = self._quic._remote_max_streams_uni = 1 << 20
            self._quic.send_stream_data(stream, data)

        self._order(send)

    def send_datagram(self, data):
        self._order(lambda: self._quic._datagrams_pending.append(data))


def first_flight(address):
    """The datagram that begins a new handshake."""
    client = QuicConnection(configuration=QuicConfiguration(alpn_protocols=["mqtt"], server_name="localhost"))
    client.connect(address, time.monotonic())
    return client.datagrams_to_send(time.monotonic())[0][0]


@pytest.mark.parametrize("name", OVER_QUIC)
def test_others_are_served_throughout(name):
    with contextlib.ExitStack() as stack, attacked(ATTACKS[name]) as target:
        _, target.addresses["tcp"] = stack.enter_context(tunnel(target))
        with Attacker(target) as attacker:
            outcome = attacker.wait()
        assert outcome["faults"] == []
        assert outcome["rounds"] >= 1, outcome


def test_streams_that_never_send_are_closed():
    """A byte on the last stream opens all streams below it."""
    with own({"connect-timeout": "2s"}) as target, contextlib.ExitStack() as stack:
        before = sockets(target.process.pid)
        for _ in range(10):
            stack.enter_context(Lawless(target.udp_address)).send_on(4 * (STREAMS_MAX - 1), b"\x10")
        await_limit(target, "connect-timeout", count=10 * STREAMS_MAX)
        # one is a newcomer's, and one the request for metrics
        settled(target, before + 2)


def test_streams_leave_file_descriptors_for_the_rest_of_the_broker():
    """The metrics are read meanwhile, which takes a descriptor."""
    with own({"connect-timeout": "60s"}, descriptors=2048, newcomers=False) as target, contextlib.ExitStack() as stack:
        for _ in range(20):
            stack.enter_context(Lawless(target.udp_address)).send_on(4 * (STREAMS_MAX - 1), b"\x10")
        await_limit(target, "connections", "descriptors", count=20 * STREAMS_MAX - (2048 - 512) // 2)
        assert len(os.listdir(f"/proc/{target.process.pid}/fd")) < 2048 - 128


def test_a_stream_beyond_the_limit_waits_for_the_end_of_another():
    with own() as target, Connection(target.udp_address) as connection:
        clients = [mqtt.Wire(target, V5, opened=connection.stream()) for _ in range(STREAMS_MAX)]
        for client in clients:
            client.connect()
        waiting = mqtt.Wire(target, V5, opened=connection.stream(mqtt.connect(V5, "waiting")))
        # New stream credit is announced in batches.
        for client in clients[: STREAMS_MAX // 4]:
            client.close()
        assert waiting.expect(mqtt.CONNACK).reason == 0
        clients[-1].expect_alive()


@pytest.mark.parametrize(
    ("offence", "code"),
    [
        pytest.param(lambda of: of.send_on(4 * STREAMS_MAX, b"x"), QuicErrorCode.STREAM_LIMIT_ERROR, id="too many streams"),
        pytest.param(lambda of: of.send_on(2, b"x"), QuicErrorCode.STREAM_LIMIT_ERROR, id="unidirectional stream"),
        pytest.param(lambda of: of.send_datagram(b"x"), QuicErrorCode.PROTOCOL_VIOLATION, id="datagram frame"),
    ],
)
def test_what_was_not_offered_ends_the_connection(offence, code):
    with own() as target, Lawless(target.udp_address) as connection:
        offence(connection)
        connection.wait_closed()
        assert connection.ended.error_code == code


def test_garbage_and_damaged_handshakes():
    draw = random.Random(1)
    with own() as target, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        whole = first_flight(target.udp_address)
        for _ in range(20):
            for at in range(len(whole)):
                changed = whole[:at] + bytes([whole[at] ^ draw.randrange(1, 256)]) + whole[at + 1 :]
                for datagram in (whole[:at], changed, draw.randbytes(at)):
                    udp.sendto(datagram, target.udp_address)
            udp.sendto(draw.randbytes(65_000), target.udp_address)


def test_other_application_protocols_are_refused():
    with own() as target:
        for alpn in ("h3", "MQTT", "mqtt5", "m" * 255) * 10:
            with pytest.raises(Refused), Connection(target.udp_address, alpn=alpn):
                pass


def test_handshakes_that_are_never_continued_keep_nobody_out():
    """As from forged addresses: the broker turns to Retry packets, and keeps its slots for clients that answer."""
    with own({"connect-timeout": "60s"}) as target, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        for _ in range(3 * UNUSED_MAX):
            udp.sendto(first_flight(target.udp_address), target.udp_address)
        with Connection(target.udp_address) as connection:
            mqtt.Wire(target, V5, opened=connection.stream()).connect()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as late:
            late.settimeout(DEADLINE)
            late.sendto(first_flight(target.udp_address), target.udp_address)
            header = pull_quic_header(Buffer(data=late.recv(65536)), host_cid_length=8)
        assert header.packet_type == QuicPacketType.RETRY


def test_connections_without_a_stream_are_bounded():
    with contextlib.ExitStack() as running, own({"connect-timeout": "60s"}) as target:
        _, address = running.enter_context(tunnel(target))
        with contextlib.ExitStack() as held:
            for _ in range(2 * UNUSED_MAX):
                held.enter_context(socket.create_connection(address))
            await_limit(target, "connect-rate")


def test_one_address_cannot_take_all_handshake_slots():
    limits = {"connect-timeout": "60s", "connections-per-ip": 50}
    with contextlib.ExitStack() as running, own(limits) as target:
        _, address = running.enter_context(tunnel(target))
        with contextlib.ExitStack() as held:
            for _ in range(2 * UNUSED_MAX):
                held.enter_context(socket.create_connection(address))
            await_limit(target, "connections-per-ip", count=UNUSED_MAX)
            with Connection(target.udp_address, source=("127.0.0.9", 0)) as connection:
                mqtt.Wire(target, V5, opened=connection.stream()).connect()


def test_idle_connections_stay_within_memory_max():
    with contextlib.ExitStack() as running, own(small_memory_max=96 * MIB, newcomers=False) as target:
        _, address = running.enter_context(tunnel(target))
        with contextlib.ExitStack() as held:
            for number in range(2500):
                client = held.enter_context(socket.create_connection(address, DEADLINE))
                client.sendall(mqtt.connect(V5, f"idle{number}", keep_alive=0))
                # CONNACK, or the end
                with contextlib.suppress(ConnectionError):
                    client.recv(1)
        await_limit(target, "memory-max-connection")


def test_handshakes_stay_within_a_memory_max_that_tcp_clients_have_filled():
    limits = {"connect-timeout": "60s"}
    with contextlib.ExitStack() as running, own(limits, small_memory_max=128 * MIB, newcomers=False) as target:
        _, address = running.enter_context(tunnel(target))
        with contextlib.ExitStack() as held:
            filler = held.enter_context(contextlib.closing(mqtt.Wire(target, V5)))
            filler.connect(keep_alive=0)
            for number in range(2500):
                filler.send(mqtt.subscribe(V5, 1, (f"hostile/{number}".ljust(60_000, "x"), 0)))
                if any(filler.expect(mqtt.SUBACK).codes):
                    break
            await_limit(target, "memory-max")
            for _ in range(2 * UNUSED_MAX):
                held.enter_context(socket.create_connection(address))
            await_limit(target, "memory-max-connection", "connect-rate", count=UNUSED_MAX)


def test_subscribers_that_acknowledge_no_packet_stay_within_memory_max():
    """As when their network is gone: the tunnel stands still while messages come for them."""
    # A small out-buffer, so that most of the memory is the QUIC listener's.
    limits = {"out-buffer": "64KiB"}
    with contextlib.ExitStack() as running, own(limits, small_memory_max=128 * MIB, newcomers=False) as target:
        process, address = running.enter_context(tunnel(target))
        subscribers = [mqtt.Wire(Endpoint("tcp", *address), V5) for _ in range(200)]
        for subscriber in subscribers:
            subscriber.connect(keep_alive=0)
            subscriber.subscribe("hostile/gone")
        process.send_signal(signal.SIGSTOP)
        publisher = mqtt.Wire(target, V5)
        publisher.connect()
        for _ in range(3000):
            publisher.publish("hostile/gone", b"x" * 1000, qos=1)
        for subscriber in subscribers:
            subscriber.close()
        process.send_signal(signal.SIGCONT)
