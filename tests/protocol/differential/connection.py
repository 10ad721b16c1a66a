# SPDX-License-Identifier: Apache-2.0
"""One connection of a well-behaved client. It never blocks, so one loop drives all clients of a scenario."""

import collections
import contextlib
import socket
import struct
import time
import zlib

from harness import V5, wire

# What Paho keeps in flight where no CONNACK names a Receive Maximum.
WINDOW = 20
WRITE_AHEAD = 1 << 18
READ_SIZE = 1 << 18

# `content` is what must arrive as it was published: the payload's size and checksum, and the other properties.
Delivery = collections.namedtuple("Delivery", "step version size qos retain identifiers expiry content")


def key_of(topic, payload):
    return topic, payload[:24].partition(b" ")[0]


def block(properties, **more):
    pairs = [("user_property", pair) for pair in properties.get("user_property", ())]
    named = {name: value for name, value in (properties | more).items() if name != "user_property" and value is not None}
    return wire.properties(*pairs, **named)


class Connection:
    """Adds each message to `inbox`, and tells `complain` of each refusal, and of an end that it did not ask for."""

    def __init__(self, broker, connect, inbox, complain):
        self.connect, self.version, self.inbox, self.complain = connect, connect.version, inbox, complain
        self.socket = broker.endpoint.connect()
        self.socket.setblocking(False)
        self.step = None
        self.connack = None
        self.is_open, self.is_ending = True, False
        # Packets other than the answers to fences.
        self.heard = 0
        self.messages_until_break = None
        self._incoming, self._outgoing = bytearray(), bytearray()
        # Iterators of packets. They yield None while the window is full.
        self._script = collections.deque()
        self._unanswered, self._last_pid = set(), 0
        # The packet id of the last fence, until it is answered.
        self.open_fence = None
        self._aliases_out, self._aliases_in = {}, {}
        self._shuts_down = False
        self.set_pace(None)
        self._outgoing += self._connect_packet()

    def fileno(self):
        return self.socket.fileno()

    @property
    def is_busy(self):
        is_waiting = self.is_ending or not self.connack or self.open_fence or self._unanswered
        return self.is_open and bool(is_waiting or self._script or self._outgoing)

    # what the client says

    def _connect_packet(self):
        connect, will = self.connect, {}
        if connect.will:
            ((topic, payload),) = connect.will
            properties = block(connect.will.properties, will_delay=connect.will_delay or None)
            encoded = wire.will_of(self.version, topic, payload, properties)
            will = {"will": encoded, "will_qos": connect.will.qos, "will_retain": connect.will.retain}
        settings = {name: getattr(connect, name) for name in ("clean", "keep_alive", "username", "password")}
        return wire.connect(self.version, connect.client_id, block=block(connect.properties), **settings, **will)

    def _pid(self):
        self._last_pid = self._last_pid % 65535 + 1
        self._unanswered.add(self._last_pid)
        return self._last_pid

    def _say(self, packet):
        self._script.append(iter([packet]))

    def subscribe(self, action):
        filters = [(each.text, each.options) for each in action.filters]
        self._say(wire.subscribe(self.version, self._pid(), *filters, block=block({}, subscription_id=action.identifier)))

    def unsubscribe(self, action):
        self._say(wire.unsubscribe(self.version, self._pid(), *action.filters))

    def publish(self, action):
        self._script.append(self._publish_packets(action.messages, action.aliases))

    def _publish_packets(self, messages, uses_aliases):
        announced = self.connack.properties if self.connack else {}
        window = announced.get("receive_maximum", WINDOW)
        alias_maximum = announced.get("topic_alias_maximum", 0) if uses_aliases else 0
        properties = block(messages.properties)
        for topic, payload in messages:
            while messages.qos and len(self._unanswered) >= window:
                yield None
            if alias_maximum:
                topic, alias = self._alias(topic, alias_maximum)
                properties = block(messages.properties, topic_alias=alias)
            pid = self._pid() if messages.qos else None
            yield wire.publish(self.version, topic, payload, qos=messages.qos, retain=messages.retain, pid=pid, block=properties)

    def _alias(self, topic, maximum):
        aliases = self._aliases_out
        if topic in aliases:
            return "", aliases[topic]
        aliases[topic] = len(aliases) + 1 if len(aliases) < maximum else aliases.pop(next(iter(aliases)))
        return topic, aliases[topic]

    def fence(self):
        """A request without effect. Its answer has an id, and unlike PINGRESP it cannot overtake earlier requests."""
        self.open_fence = self._pid()
        self._unanswered.remove(self.open_fence)
        self._say(wire.unsubscribe(self.version, self.open_fence, "fence"))

    def leave(self, action):
        """Closes only its own half, since the broker's close is the one sign that it has noticed."""
        if action.reason is not None and self.version == V5:
            self._say(wire.disconnect(V5, action.reason, block({}, session_expiry=action.session_expiry)))
        elif action.reason is not None:
            self._say(wire.disconnect(self.version))
        self.is_ending = self._shuts_down = True

    def write(self):
        """Writes what the socket takes. Returns whether more is ready to be written."""
        while self._script and len(self._outgoing) < WRITE_AHEAD:
            packet = next(self._script[0], b"")
            if packet is None:
                break
            if not packet:
                self._script.popleft()
            self._outgoing += packet
        was_full = len(self._outgoing) >= WRITE_AHEAD
        try:
            if self._outgoing:
                del self._outgoing[: self.socket.send(self._outgoing)]
            if self._shuts_down and not self._outgoing and not self._script:
                self._shuts_down = False
                self.socket.shutdown(socket.SHUT_WR)
        except BlockingIOError:
            pass
        except OSError:
            # The next read finds the end, and a DISCONNECT before it.
            self._outgoing.clear()
            self._script.clear()
        return was_full or bool(self._outgoing)

    def close(self):
        self.is_open = False
        self.socket.close()

    def reset(self):
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    # what the broker says

    def set_pace(self, pace):
        self._pace, self._allowance = pace, 0
        self._next_interval = time.monotonic() + pace.seconds if pace else 0

    def pause_left(self):
        if not self._pace or self._allowance:
            return 0
        now = time.monotonic()
        if now >= self._next_interval:
            self._allowance, self._next_interval = self._pace.size, now + self._pace.seconds
            return 0
        return self._next_interval - now

    def read(self):
        data = b""
        with contextlib.suppress(ConnectionError):
            data = self.socket.recv(min(self._allowance, READ_SIZE) if self._pace else READ_SIZE)
        if not data:
            self._end("closed")
            return
        self._allowance -= len(data)
        self._incoming += data
        while self.is_open and self.messages_until_break != 0 and (packet := wire.take_packet(self._incoming, self.version)):
            self._handle(packet)

    def _end(self, how):
        if not self.is_ending or not self.connack:
            self.complain(how)
        self.close()

    def _handle(self, packet):
        kind = packet.kind
        self.heard += kind != wire.UNSUBACK
        if kind == wire.CONNACK and packet.reason:
            self._end(f"refused with CONNACK {packet.reason:#04x}")
        elif kind == wire.CONNACK:
            self.connack = packet
        elif kind == wire.DISCONNECT:
            self._end(f"closed with DISCONNECT {packet.reason:#04x} {packet.properties.get('reason_string', '')}".strip())
        elif self.is_ending:
            pass
        elif kind == wire.PUBLISH:
            self._receive(packet)
        elif kind == wire.UNSUBACK and packet.pid == self.open_fence:
            self.open_fence = None
        elif kind == wire.PUBREL:
            self._outgoing += wire.ack(wire.PUBCOMP, packet.pid)
        elif (worst := max(packet.codes, default=0) if kind in (wire.SUBACK, wire.UNSUBACK) else packet.reason) >= 0x80:
            request = {wire.SUBACK: "SUBSCRIBE", wire.UNSUBACK: "UNSUBSCRIBE"}.get(kind, "PUBLISH")
            self.complain(f"refused a {request} with {worst:#04x}")
        elif kind == wire.PUBREC:
            self._outgoing += wire.ack(wire.PUBREL, packet.pid)
        else:
            self._unanswered.discard(packet.pid)

    def _receive(self, packet):
        topic, payload, properties = packet.topic, packet.payload, packet.properties
        limits = self.connect.properties
        if alias := properties.pop("topic_alias", None):
            topic = self._aliases_in[alias] = topic or self._aliases_in.get(alias)
            if not topic or alias > limits.get("topic_alias_maximum", 0):
                self.complain(f"sent the Topic Alias {alias}, which it does not know or allow")
        size = 1 + len(wire.varint(len(packet.body))) + len(packet.body)
        if size > limits.get("maximum_packet_size", size):
            self.complain(f"sent {size} bytes, beyond its Maximum Packet Size")
        identifiers, expiry = properties.pop("subscription_id", ()), properties.pop("message_expiry", None)
        content = (len(payload), zlib.crc32(payload), properties)
        delivery = Delivery(self.step, self.version, size, packet.qos, packet.retain, identifiers, expiry, content)
        self._deliver(key_of(topic, payload), delivery, packet.pid)
        if packet.qos:
            self._outgoing += wire.ack(wire.PUBACK if packet.qos == 1 else wire.PUBREC, packet.pid)
        if self.messages_until_break:
            self.messages_until_break -= 1

    def _deliver(self, key, delivery, _pid):
        self.inbox.setdefault(key, []).append(delivery)
