# SPDX-License-Identifier: Apache-2.0
"""A remote broker for one client, which can do anything wrong at any packet."""

import contextlib
import socket
import threading
import time

from harness import V5, wire
from harness.bridges.link import end
from harness.transport import LOOPBACK
from harness.wire import CONNECT, PINGREQ, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, SUBSCRIBE, UNSUBSCRIBE

KINDS = (CONNECT, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP, SUBSCRIBE, PINGREQ)
IGNORE, DELAY, REPEAT, REFUSE, CLOSE = ACTIONS = ("ignore", "delay", "repeat", "refuse", "close")
DELAY_SECONDS = 0.2
NOT_AUTHORIZED = 0x87


class Request:
    """CONNECT, SUBSCRIBE or UNSUBSCRIBE, which `wire.Packet` does not read."""

    def __init__(self, version, first, body):
        self.kind, read = first >> 4, wire.Reader(body)
        if self.kind == CONNECT:
            read.utf8()
            self.level, flags, _ = read.u8(), read.u8(), read.u16()
            self.is_clean, self.has_will = bool(flags & 2), bool(flags & 4)
        else:
            self.pid = read.u16()
        self.properties = read.properties() if version == V5 else {}
        if self.kind != CONNECT:
            self.topic = read.utf8()
            self.qos = read.u8() & 3 if self.kind == SUBSCRIBE else 0


class Remote:
    """`judge` maps each packet of the client to one of `ACTIONS`, or to None for the right answer. `terms` go into CONNACK."""

    def __init__(self, version=V5, judge=lambda _packet: None, host=LOOPBACK, tls=None, **terms):
        self.version, self.judge, self.terms = version, judge, terms
        self.connects, self.messages, self.filters = [], [], set()
        self._has_session, self._unreleased, self._tls = False, set(), tls
        # by packet id, what a new connection gets again
        self._outbox, self._last_pid = {}, 0
        self._connection, self._lock = None, threading.RLock()
        self._listener = socket.create_server((host, 0))
        self.bridge_port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        end(self._listener, *filter(None, [self._connection]))
        self._listener.close()

    def disconnect(self):
        end(self._connection)

    def payloads(self, topic):
        return [message.payload for message in self.messages if message.topic == topic]

    def publish(self, topic, payload, qos):
        with self._lock:
            self._last_pid = pid = self._last_pid % 65535 + 1
            self._outbox[pid] = wire.publish(self.version, topic, payload, qos=qos, pid=pid, dup=True)
            if self._connection:
                with contextlib.suppress(OSError):
                    self._connection.sendall(wire.publish(self.version, topic, payload, qos=qos, pid=pid))

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, plain):
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError), self._tls.wrap_socket(plain, server_side=True) if self._tls else plain as connection:
            for packet in self._packets(connection):
                action = self.judge(packet)
                if action == DELAY:
                    time.sleep(DELAY_SECONDS)
                with self._lock:
                    is_replaced = packet.kind != CONNECT and connection is not self._connection
                    if action == CLOSE or is_replaced or not self._act(connection, packet, action):
                        return

    def _packets(self, connection):
        with connection.makefile("rb") as stream:
            while first := stream.read(1):
                length = stream.read(1)
                while length and length[-1] & 0x80 and (more := stream.read(1)):
                    length += more
                size = wire.Reader(length + b"\0").varint()
                if not length or len(body := stream.read(size)) < size:
                    return
                kind = Request if first[0] >> 4 in (CONNECT, SUBSCRIBE, UNSUBSCRIBE) else wire.Packet
                yield kind(self.version, first[0], body)

    def _act(self, connection, packet, action):
        """Whether the connection stays."""
        if action == REFUSE:
            return self._refuse(connection, packet)
        if action != IGNORE:
            connection.sendall(self._answer(connection, packet) * (2 if action == REPEAT else 1))
            if packet.kind == CONNECT:
                connection.sendall(b"".join(self._outbox.values()))
        return packet.kind != wire.DISCONNECT

    def _refuse(self, connection, packet):
        is_v5 = self.version == V5
        if packet.kind == SUBSCRIBE:
            connection.sendall(self._suback(wire.SUBACK, packet, NOT_AUTHORIZED if is_v5 else 0x80))
            return True
        if is_v5 and packet.kind == PUBLISH and packet.qos and packet.pid not in self._unreleased:
            connection.sendall(wire.ack(PUBACK if packet.qos == 1 else PUBREC, packet.pid, NOT_AUTHORIZED))
            return True
        if packet.kind == CONNECT:
            connection.sendall(wire.packet(wire.CONNACK, 0, b"\0\x83\0" if is_v5 else b"\0\3"))
        elif is_v5:
            connection.sendall(wire.disconnect(V5, 0x83))
        return False

    def _suback(self, kind, packet, code):
        return wire.packet(kind, 0, wire.u16(packet.pid) + bytes(self.version == V5) + bytes([code]))

    def _answer(self, connection, packet):
        answer = b""
        if packet.kind == CONNECT:
            answer = self._connect(connection, packet)
        elif packet.kind == PUBLISH:
            if packet.qos < 2 or packet.pid not in self._unreleased:
                self.messages.append(packet)
            if packet.qos == 2:
                self._unreleased.add(packet.pid)
            answer = wire.ack(PUBACK if packet.qos == 1 else PUBREC, packet.pid) if packet.qos else b""
        elif packet.kind == PUBREL:
            self._unreleased.discard(packet.pid)
            answer = wire.ack(PUBCOMP, packet.pid)
        elif packet.kind == PUBREC:
            answer = self._outbox[packet.pid] = wire.ack(PUBREL, packet.pid)
        elif packet.kind in (PUBACK, PUBCOMP):
            self._outbox.pop(packet.pid, None)
        elif packet.kind == SUBSCRIBE:
            self.filters.add(packet.topic)
            answer = self._suback(wire.SUBACK, packet, packet.qos)
        elif packet.kind == PINGREQ:
            answer = wire.packet(wire.PINGRESP)
        return answer

    def _connect(self, connection, packet):
        is_present, self._has_session = self._has_session and not packet.is_clean, True
        if self._connection:
            end(self._connection)
        self._connection = connection
        self.connects.append(packet)
        return wire.packet(wire.CONNACK, 0, bytes([is_present, 0]) + (wire.properties(**self.terms) if self.version == V5 else b""))
