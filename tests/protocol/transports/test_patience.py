# SPDX-License-Identifier: Apache-2.0
"""Devices that sleep within their keep-alive, or take long for a handshake."""

import contextlib
import math
import os
import select
import socket
import ssl
import threading
import time
from pathlib import Path

import pytest

from harness import DEADLINE, V5, Deadline, certificates, unique
from harness.namespaces import Namespaces
from harness.quic import Connection
from harness.transport import LOOPBACK, listener
from harness.wire import CONNACK, Wire, connect, will_of
from protocol.transports.proxies import haproxy, haproxy_with_probed_port, nginx

# Linux ends a connection that does not answer the broker's probes after 135 s.
SLEEP_SECONDS = 150
KEEP_ALIVE_TIMER = "02"


def connected(to, keep_alive, opened=None, **settings):
    wire = Wire(to, V5, opened)
    wire.connect(unique("c"), keep_alive=keep_alive, **settings)
    return wire


def timer_of(server, wire):
    """The kind of the kernel's timer on the server's end of a connection, and the seconds that it has left."""
    ends = [f":{server.port:04X}", f":{wire.socket.getsockname()[1]:04X}"]
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    timer = next((row[5] for row in rows if [row[1][-5:], row[2][-5:]] == ends and row[3] == "01"), "??:0")
    return timer[:2], int(timer[3:], 16) / os.sysconf("SC_CLK_TCK")


@pytest.mark.parametrize(("keep_alive", "timer"), [(0, KEEP_ALIVE_TIMER), (60, "00"), (1200, "00")])
def test_only_a_client_without_a_keep_alive_is_probed(spawn, keep_alive, timer):
    broker = spawn(listeners=[("tcp", listener("tcp"))])
    with contextlib.closing(connected(broker, keep_alive)) as wire:
        deadline = Deadline(f"the timer is {timer}")
        # CONNACK has a retransmission timer until it is acknowledged
        while timer_of(broker, wire)[0] != timer:
            deadline.pause()


@pytest.mark.full
def test_haproxy_probes_as_late_as_linux_allows_except_on_the_manuals_second_port(spawn, tmp_path):
    broker = spawn(listeners=[("proxy2", listener("proxy2"))])
    with haproxy_with_probed_port(tmp_path, broker) as fronts:
        for front, idle in zip(fronts, (9 * 3600, 60), strict=True):
            with contextlib.closing(connected(front, 0)) as wire:
                deadline = Deadline("the timer is that of the probes")
                while (timer := timer_of(front, wire))[0] != KEEP_ALIVE_TIMER:
                    deadline.pause()
                assert idle - 2 * DEADLINE < timer[1] <= idle


@pytest.mark.full
@pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")
def test_a_device_may_switch_its_radio_off(spawn, tmp_path):
    """Directly and behind the shipped HAProxy settings. Clients with a keep-alive of 0 are the control."""
    with contextlib.closing(Namespaces(2)) as network, contextlib.ExitStack() as stack:
        with network.inside(0):
            direct = listener("tcp") | {"address": f"{network.host(0)}:0", "auth": "anonymous"}
            broker = spawn(listeners=[("proxy2", listener("proxy2")), ("tcp", direct)])
            front, probed = stack.enter_context(haproxy_with_probed_port(tmp_path, broker, network.host(0)))
            watcher = connected(broker, 0)
            watcher.subscribe("wills/#")
        with network.inside(1):
            sleepers = [connected(to, 1200, will=will_of(V5, "wills/sleeper", b"")) for to in (broker.endpoints[1], front)]
            for to in (broker.endpoints[1], probed):
                stack.callback(connected(to, 0, will=will_of(V5, "wills/probed", b"")).close)
        for sleeper in sleepers:
            sleeper.expect_alive()
        time.sleep(1)
        network.cut(0, 1)
        time.sleep(SLEEP_SECONDS)
        assert [watcher.expect_message().topic for _ in range(2)] == ["wills/probed"] * 2
        network.heal()
        for wire in (*sleepers, watcher):
            wire.expect_alive()


@pytest.mark.full
def test_idle_clients_stay_behind_the_manuals_proxies(spawn, tmp_path):
    brokers = {transport: spawn(listeners=[(transport, listener(transport))]) for transport in ("ws", "proxy2")}
    with (
        nginx(tmp_path, brokers["ws"]) as web,
        haproxy(tmp_path, brokers["proxy2"], authority=certificates.authority()) as ending_tls,
    ):
        clients = [connected(front, 120) for front in (web, ending_tls)]
        with socket.create_connection((ending_tls.host, ending_tls.port), DEADLINE) as silent:
            time.sleep(70)
            # a caller that begins no handshake must not keep its place as long as an idle client
            assert silent.recv(1) == b""
        for client in clients:
            client.expect_alive()


class Handshake:
    """A TLS client that has sent its ClientHello."""

    def __init__(self, broker, source=LOOPBACK, pause=0):
        """`pause` lies between two bytes."""
        self.socket = broker.endpoint.connect((source, 0))
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = broker.endpoint.context().wrap_bio(self._incoming, self._outgoing, server_hostname=LOOPBACK)
        with contextlib.suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
        hello = self._outgoing.read()
        for part in [hello[at : at + 1] for at in range(len(hello))] if pause else [hello]:
            self.socket.sendall(part)
            time.sleep(pause)

    def _run(self, step):
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                self.socket.sendall(self._outgoing.read())
                data = self.socket.recv(1 << 16)
                assert data, "the broker has closed the connection"
                self._incoming.write(data)
            finally:
                self.socket.sendall(self._outgoing.read())

    def sendall(self, data):
        self._run(self._tls.do_handshake)
        self._run(lambda: self._tls.write(data))

    def recv(self, count):
        return self._run(lambda: self._tls.read(count))

    def settimeout(self, seconds):
        self.socket.settimeout(seconds)


def is_closed(opened):
    """Discards what has come."""
    while select.select([opened], [], [], 0)[0]:
        if not opened.recv(1 << 16):
            return True
    return False


@pytest.mark.full
def test_a_handshake_of_14_seconds_gets_in_while_a_silent_socket_is_closed(spawn):
    broker = spawn(listeners=[("tls", listener("tls"))], shards=2)
    slow, silent = Handshake(broker), broker.endpoint.connect()
    time.sleep(14)
    assert silent.recv(1) == b""
    connected(None, 60, slow).expect_alive()


@pytest.mark.full
def test_progress_does_not_keep_a_handshake_for_ever(spawn):
    broker = spawn(conf="mqtt: {limits: {connect-timeout: 2s}}", listeners=[("tls", listener("tls"))])
    began = time.monotonic()
    with pytest.raises(ConnectionError):
        Handshake(broker, pause=0.2)
    # the broker is never early
    assert time.monotonic() - began >= 12


@pytest.mark.full
@pytest.mark.parametrize("transport", ["tcp", "proxy2", "ws", "tls"])
@pytest.mark.parametrize("will_bytes", [100, 60_000])
def test_a_connect_that_makes_progress_gets_in(spawn, transport, will_bytes):
    broker = spawn(conf="mqtt: {limits: {connect-timeout: 2s}}", listeners=[(transport, listener(transport))], shards=2)
    packet = connect(V5, unique("c"), will=will_of(V5, "wills/slow", bytes(will_bytes)))
    step = len(packet) // 15
    with contextlib.closing(Wire(broker, V5)) as wire:
        for at in range(0, len(packet), step):
            time.sleep(0.3)
            wire.send(packet[at : at + step])
        assert wire.expect(CONNACK).reason == 0
        wire.expect_alive()


@pytest.mark.full
def test_slow_connects_have_the_room_and_the_bound_of_slow_handshakes(spawn):
    block = listener("tcp") | {"max-connections": 16}
    broker = spawn(conf="mqtt: {limits: {connect-timeout: 2s}}", listeners=[("tcp", block)], shards=2)
    began = time.monotonic()
    callers, lifetimes = [broker.endpoint.connect((f"127.0.1.{number + 1}", 0)) for number in range(8)], []
    for byte in connect(V5, "c" * 200):
        for caller in list(callers):
            try:
                caller.sendall(bytes([byte]))
            except ConnectionError:
                lifetimes.append(time.monotonic() - began)
                callers.remove(caller)
                caller.close()
        if not callers:
            break
        time.sleep(0.2)
    # the broker is never early
    assert [lifetime >= 12 for lifetime in lifetimes] == [False] * 4 + [True] * 4


@pytest.mark.full
@pytest.mark.parametrize(("addresses", "kept"), [(16, 4), (1, 1)])
def test_slow_callers_leave_room_for_others(spawn, addresses, kept):
    block = listener("tls") | {"max-connections": 16}
    broker = spawn(conf="mqtt: {limits: {connect-timeout: 5s}}", listeners=[("tls", block)], shards=2)
    for _ in range(2):
        slow = [Handshake(broker, f"127.0.1.{1 + number % addresses}").socket for number in range(16)]
        deadline = Deadline("the callers beyond the room are closed")
        while (count := sum(not is_closed(each) for each in slow)) > kept:
            deadline.pause()
        time.sleep(1)
        assert (count, sum(not is_closed(each) for each in slow)) == (kept, kept)
        for each in slow:
            if is_closed(each):
                each.close()
        connected(broker, 60).close()
        for each in slow:
            each.close()
        while broker.metric("corqtt_connections"):
            deadline.pause()


class Radio:
    """Relays the datagrams of one QUIC client, unless it is off. `heard` counts those from the broker either way."""

    def __init__(self, broker):
        self.is_on, self.heard, self.passed_max = True, 0, math.inf
        self._front, self._back = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
        self._front.bind((LOOPBACK, 0))
        self._back.connect(broker.udp_address)
        self.address = self._front.getsockname()
        threading.Thread(target=self._relay, daemon=True).start()

    def _relay(self):
        client = None
        with contextlib.suppress(OSError), self._front, self._back:
            while ready := select.select([self._front, self._back], [], [], DEADLINE * 8)[0]:
                if self._front in ready:
                    datagram, client = self._front.recvfrom(1 << 16)
                    if self.is_on:
                        self._back.send(datagram)
                if self._back in ready:
                    datagram = self._back.recv(1 << 16)
                    self.heard += 1
                    if self.is_on and self.heard <= self.passed_max:
                        self._front.sendto(datagram, client)


@pytest.mark.full
def test_quic_is_as_patient_as_the_client_allows(spawn):
    broker = spawn(listeners=[("tcp", listener("tcp")), ("quic", listener("quic"))])
    watcher = connected(broker, 0)
    watcher.subscribe("wills/#")
    radios, wires = {}, {}
    with contextlib.ExitStack() as stack:
        for name, keep_alive, idle in (("sleeper", 1200, 3600), ("short-idle", 1200, 30), ("dead", 0, 3600), ("alive", 0, 3600)):
            radios[name] = Radio(broker)
            connection = stack.enter_context(Connection(radios[name].address, idle_timeout=idle))
            wires[name] = connected(None, keep_alive, connection.stream(), will=will_of(V5, f"wills/{name}", b""))
        # the last acknowledgements, and the search for the path's MTU
        time.sleep(5)
        radios["sleeper"].is_on = radios["dead"].is_on = False
        heard = radios["sleeper"].heard
        time.sleep(80)
        assert watcher.expect_message().topic == "wills/dead"
        assert radios["sleeper"].heard == heard
        radios["sleeper"].is_on = True
        for wire in (wires["sleeper"], wires["short-idle"], wires["alive"], watcher):
            wire.expect_alive()


@pytest.mark.full
def test_a_quic_handshake_that_makes_progress_gets_more_time(spawn):
    """The client acknowledges a part of the broker's flight, which a long chain spreads over several datagrams."""
    authority, block = certificates.authority(), listener("quic")
    chain = authority.file(unique("chain"))
    chain.write_text(authority.file("server.pem").read_text() + authority.ca.read_text() * 10)
    block["tls"]["server-cert"] = str(chain)
    broker = spawn(conf="mqtt: {limits: {connect-timeout: 5s}}", listeners=[("tcp", listener("tcp")), ("quic", block)])
    radio = Radio(broker)
    radio.passed_max = 3
    connection = Connection(radio.address).start()
    time.sleep(6)
    assert connection.handshake is None
    radio.passed_max = math.inf
    with contextlib.closing(connection.established()):
        connected(None, 60, connection.stream()).expect_alive()
