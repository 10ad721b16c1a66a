# SPDX-License-Identifier: Apache-2.0
"""Clients that come back after each crash of the broker, and know what it has promised them."""

import contextlib
import time

from harness import V5
from harness.wire import (
    CONNACK,
    PING,
    PINGRESP,
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    SUBACK,
    UNSUBACK,
    ack,
    connect,
    persistent,
    publish,
    subscribe,
    take_packet,
    unsubscribe,
    will_of,
)

WINDOW = 10
# packet ids are used again soon: what a broker remembers of an old one too long shows
IDS = 40
# topics of a client that retains, for each QoS: more than it has on the way
RETAINED_TOPICS = 500


def key_of(message):
    """(publisher, QoS, number), as its payload says."""
    name, qos, number = message.payload.split(b" ", 3)[:3]
    return name.decode(), int(qos), int(number)


class Client:
    """One client that comes back after each crash; the event loop calls it."""

    def __init__(self, name, version):
        self.name, self.version = name, version
        self.socket = None
        self.buffer = bytearray()
        self.is_live = False
        # the broker ended the last connection
        self.was_closed = False
        self.had_session = False
        self.sessions_lost = 0

    def greeting(self):
        return connect(self.version, self.name, keep_alive=0, **persistent(self.version, 86_400))

    def open(self, broker):
        self.socket = broker.endpoint.open()
        self.buffer.clear()
        self.is_live = self.was_closed = False
        self.send(self.greeting())

    def send(self, *packets):
        self.socket.setblocking(True)
        with contextlib.suppress(OSError):
            self.socket.sendall(b"".join(packets))
        self.socket.setblocking(False)

    def close(self):
        if self.socket is not None:
            self.socket.close()
        self.socket = None
        self.is_live = False

    def readable(self):
        """Handles what has come; False: the connection is over."""
        try:
            data = self.socket.recv(1 << 16)
        except BlockingIOError:
            return True
        except OSError:
            data = b""
        self.buffer += data
        while (found := take_packet(self.buffer, self.version)) is not None:
            if found.kind == CONNACK:
                self.answered(found)
            else:
                self.handle(found)
        self.was_closed = not data
        return not self.was_closed

    def answered(self, connack):
        assert connack.reason == 0, connack
        self.sessions_lost += self.had_session and not connack.resumed
        self.had_session = True
        self.is_live = True
        self.opened(connack.resumed)


class Publisher(Client):
    """Numbers its messages for each QoS; keeps so many unacknowledged."""

    window, ids = WINDOW, IDS

    def __init__(self, name, version):
        super().__init__(name, version)
        # packet id -> (qos, number, whether PUBREC came), in the order of sending
        self.pending = {}
        self.numbers = {1: 0, 2: 0}
        # (its name, QoS, number) -> when
        self.acknowledged = {}
        self.refused = 0
        # sent again, since nothing had come for it
        self.repeated = set()
        self.next_id = 0
        self.stops = False

    @property
    def topic(self):
        return f"crash/{self.name}"

    def topic_of(self, qos, number):
        return self.topic

    def payload_of(self, qos, number):
        return f"{self.name} {qos} {number}".encode()

    def message(self, pid, qos, number, dup=False):
        return publish(self.version, self.topic_of(qos, number), self.payload_of(qos, number), qos=qos, pid=pid, dup=dup)

    def opened(self, resumed):
        # [MQTT-4.4.0-1] in the order in which they were sent
        for pid, (qos, number, received) in self.pending.items():
            if not received:
                self.repeated.add((self.name, qos, number))
            self.send(ack(PUBREL, pid) if received else self.message(pid, qos, number, dup=True))
        self.fill()

    def has_more(self):
        return not self.stops

    def fill(self):
        while self.is_live and self.has_more() and len(self.pending) < self.window:
            qos = 1 + (self.numbers[1] + self.numbers[2]) % 2
            self.numbers[qos] += 1
            self.next_id = self.next_id % self.ids + 1
            while self.next_id in self.pending:
                self.next_id = self.next_id % self.ids + 1
            self.pending[self.next_id] = (qos, self.numbers[qos], False)
            self.send(self.message(self.next_id, qos, self.numbers[qos]))

    def handle(self, found):
        if found.pid not in self.pending:
            # an answer to a PUBREL that was sent twice
            assert found.kind == PUBCOMP, found
            return
        qos, number, _ = self.pending[found.pid]
        if found.kind in (PUBACK, PUBREC) and found.reason >= 0x80:
            # it gives up what is refused
            self.refused += 1
            del self.pending[found.pid]
        elif found.kind == PUBACK:
            self.acknowledged[self.name, 1, number] = time.monotonic()
            del self.pending[found.pid]
        elif found.kind == PUBREC:
            self.acknowledged[self.name, 2, number] = time.monotonic()
            self.pending[found.pid] = (qos, number, True)
            self.send(ack(PUBREL, found.pid))
        elif found.kind == PUBCOMP:
            del self.pending[found.pid]
        self.fill()


class Subscriber(Client):
    """Takes everything below `crash/`, QoS 2 as the specification says."""

    def __init__(self, name, version, topic_filter="crash/+"):
        super().__init__(name, version)
        self.topic_filter = topic_filter
        self.unreleased = set()
        self.counts = {}
        self.last = {}
        # first delivered after a later one
        self.misordered = set()
        # packet id -> QoS of the last message that came with it
        self.ids = {}
        self.reused = 0
        self.is_subscribed = False

    def opened(self, resumed):
        if not resumed:
            self.unreleased.clear()
            self.ids.clear()
        if not self.is_subscribed or not resumed:
            self.send(subscribe(self.version, 1, (self.topic_filter, 2)))

    def handle(self, found):
        if found.kind == SUBACK:
            self.is_subscribed = True
        elif found.kind == PUBREL:
            self.reused += self.ids.get(found.pid) == 1
            self.unreleased.discard(found.pid)
            self.send(ack(PUBCOMP, found.pid))
        elif found.kind == PUBLISH:
            self.ids[found.pid] = found.qos
            if found.qos == 2 and found.pid in self.unreleased:
                self.send(ack(PUBREC, found.pid))
                return
            self.note(found)
            if found.qos == 2:
                self.unreleased.add(found.pid)
            self.send(ack(PUBACK if found.qos == 1 else PUBREC, found.pid))

    def note(self, found):
        key = key_of(found)
        first = key not in self.counts
        self.counts[key] = self.counts.get(key, 0) + 1
        if first:
            if self.last.get(key[:2], 0) > key[2]:
                self.misordered.add(key)
            self.last[key[:2]] = max(self.last.get(key[:2], 0), key[2])


class Newcomer(Subscriber):
    """Subscribes once, to what is published at the end."""

    def __init__(self, name, version):
        super().__init__(name, version, "final/+")
        self.has_final = False

    def note(self, found):
        self.has_final = True


class Quitter(Newcomer):
    """Takes its subscription back at once."""

    def __init__(self, name, version):
        super().__init__(name, version)
        self.has_quit = False
        # since it came back last: what was in its queue has come before
        self.has_answer = False

    def opened(self, resumed):
        self.has_answer = False
        if self.has_quit:
            self.send(PING)
        else:
            self.send(subscribe(self.version, 1, (self.topic_filter, 2)), unsubscribe(self.version, 2, self.topic_filter))

    def handle(self, found):
        if found.kind == PINGRESP:
            self.has_answer = True
        elif found.kind == UNSUBACK:
            self.has_quit = True
        else:
            super().handle(found)


class Last(Publisher):
    """Publishes the one message that newcomers are to get."""

    topic = "final/message"

    def fill(self):
        if self.numbers[1] == 0:
            self.numbers[1] = 1
            self.pending[1] = (1, 1, False)
            self.send(self.message(1, 1, 1))


class Group:
    """Members of a shared subscription, who get each message once between them: to the judge they are one subscriber."""

    # there is no order between members
    misordered = frozenset()

    def __init__(self, name, *versions):
        self.name = name
        topic_filter = f"$share/{name}/crash/+"
        self.members = [Subscriber(f"{name}-{number}", version, topic_filter) for number, version in enumerate(versions)]
        self.counts = {}
        for member in self.members:
            member.counts = self.counts

    @property
    def unreleased(self):
        return set().union(*(each.unreleased for each in self.members))

    @property
    def sessions_lost(self):
        return sum(each.sessions_lost for each in self.members)

    @property
    def reused(self):
        return sum(each.reused for each in self.members)


class Testator(Client):
    """Never says goodbye: once it had CONNACK, the will that it came with is owed to whoever subscribes to `wills/+`."""

    def __init__(self, name, version):
        super().__init__(name, version)
        self.number = 0
        self.acknowledged = set()

    def greeting(self):
        self.number += 1
        will = will_of(self.version, f"wills/{self.name}", f"{self.name} 1 {self.number}".encode())
        return connect(self.version, self.name, keep_alive=0, will=will, will_qos=1, **persistent(self.version, 86_400))

    def opened(self, resumed):
        self.acknowledged.add((self.name, 1, self.number))

    def handle(self, found):
        raise AssertionError(f"nobody sends it anything: {found}")


class Leaver(Client):
    """Has a session that is kept, and ends it with its next CONNECT, in turns: what CONNACK said is over stays over."""

    def __init__(self, name, version):
        super().__init__(name, version)
        self.ends = True
        self.has_ended = False
        self.is_over = False
        self.revived = 0

    def greeting(self):
        self.ends = not self.ends
        # until CONNACK it may be either way
        self.is_over, self.has_ended = self.has_ended, False
        if self.ends:
            self.had_session = False
            return connect(self.version, self.name, keep_alive=0)
        return super().greeting()

    def opened(self, resumed):
        self.revived += self.is_over and resumed
        self.has_ended = self.ends
        self.had_session = not self.ends


class Retainer(Publisher):
    """Retains its messages, each on the next of its topics; every third time round it clears them."""

    def topic_of(self, qos, number):
        return f"retained/{qos}/{self.name}/{number % RETAINED_TOPICS}"

    def content(self, number):
        is_clear = number <= 0 or number // RETAINED_TOPICS % 3 == 2
        return b"" if is_clear else str(number).encode()

    def message(self, pid, qos, number, dup=False):
        topic, content = self.topic_of(qos, number), self.content(number)
        return publish(self.version, topic, content, qos=qos, pid=pid, dup=dup, retain=True)

    def retained(self):
        """What may be there now, for each topic: what was acknowledged last, and what was sent after it."""
        may = {}
        for qos, last in self.numbers.items():
            for number in range(last, last - RETAINED_TOPICS, -1):
                contents = may[self.topic_of(qos, number)] = {self.content(number)}
                if number > 0 and (self.name, qos, number) not in self.acknowledged:
                    contents.add(self.content(number - RETAINED_TOPICS))
        return may


class Reader(Client):
    """Asks once for what is retained; `may` says for each topic what may be there, b"" for nothing."""

    def __init__(self, may):
        super().__init__("reader", V5)
        self.may = may
        self.found = {}

    def greeting(self):
        return connect(self.version, self.name, keep_alive=0)

    def opened(self, resumed):
        self.send(subscribe(self.version, 1, ("retained/#", 0)))

    def handle(self, found):
        if found.kind == PUBLISH:
            self.found[found.topic] = found.payload

    def has_all(self):
        return all(b"" in contents or topic in self.found for topic, contents in self.may.items())

    def wrong(self):
        """(topic, what is there), where that is something else; what did not come before the broker died is not known."""
        there = {topic: self.found.get(topic, b"") for topic in self.may if topic in self.found or not self.was_closed}
        return sorted((topic, content) for topic, content in there.items() if content not in self.may[topic])


def acknowledged_by(publishers):
    return set().union(*(each.acknowledged for each in publishers))
