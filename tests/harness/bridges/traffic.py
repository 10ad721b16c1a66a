# SPDX-License-Identifier: Apache-2.0
"""Numbered messages between two clients that keep their sessions through any fault of their brokers."""

import contextlib
import socket
import threading
import time

from harness import V311, Deadline, unique, wire
from harness.wire import CONNACK, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, SUBACK

WINDOW = 10


class Client(threading.Thread):
    def __init__(self, broker, topic, qos):
        super().__init__(daemon=True)
        self.address, self.topic, self.qos, self.client_id = (broker.host, broker.port), topic, qos, unique()
        self.is_over = False

    def run(self):
        while not self.is_over:
            with contextlib.suppress(OSError), socket.create_connection(self.address) as connection:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                connection.sendall(wire.connect(V311, self.client_id, clean=False, keep_alive=600))
                buffer = bytearray()
                while not self.is_over and (data := connection.recv(1 << 16)):
                    buffer += data
                    answers = []
                    while packet := wire.take_packet(buffer, V311):
                        answers += self.answer(packet)
                    connection.sendall(b"".join(answers))
            time.sleep(0.05)


class Publisher(Client):
    def __init__(self, broker, topic, qos):
        super().__init__(broker, topic, qos)
        self.sent, self.goes_on = 0, True
        # by packet id: what a new connection sends again
        self.open = {}

    def answer(self, packet):
        if packet.kind == CONNACK:
            yield from self.open.values()
        elif packet.kind == PUBREC:
            self.open[packet.pid] = wire.ack(PUBREL, packet.pid)
            yield self.open[packet.pid]
        else:
            self.open.pop(packet.pid, None)
            # some hundred messages a second
            time.sleep(0.004)
        while self.goes_on and len(self.open) < WINDOW:
            pid, payload = self.sent % 65535 + 1, b"%d" % self.sent
            self.open[pid] = wire.publish(V311, self.topic, payload, qos=self.qos, pid=pid, dup=True)
            self.sent += 1
            yield wire.publish(V311, self.topic, payload, qos=self.qos, pid=pid)


class Subscriber(Client):
    def __init__(self, broker, topic, qos):
        super().__init__(broker, topic, qos)
        self.numbers, self._unreleased, self.is_subscribed = [], set(), False

    def answer(self, packet):
        if packet.kind == CONNACK and not self.is_subscribed:
            yield wire.subscribe(V311, 1, (self.topic, self.qos))
        elif packet.kind == SUBACK:
            self.is_subscribed = True
        elif packet.kind == PUBREL:
            self._unreleased.discard(packet.pid)
            yield wire.ack(PUBCOMP, packet.pid)
        elif packet.kind == PUBLISH:
            if packet.pid not in self._unreleased:
                self.numbers.append(int(packet.payload))
            if packet.qos == 2:
                self._unreleased.add(packet.pid)
            yield wire.ack(PUBREC if packet.qos == 2 else PUBACK, packet.pid)


class Traffic:
    """For each (source, sink, topic), one stream at QoS 1 and one at QoS 2."""

    def __init__(self, *routes):
        self._streams = [
            (Publisher(source, f"{topic}/{qos}", qos), Subscriber(sink, f"{topic}/{qos}", qos))
            for source, sink, topic in routes
            for qos in (1, 2)
        ]

    def __enter__(self):
        for _, subscriber in self._streams:
            subscriber.start()
        self._await(lambda _, subscriber: subscriber.is_subscribed)
        for publisher, _ in self._streams:
            publisher.start()
        self.await_progress()
        return self

    def __exit__(self, *_):
        for publisher, subscriber in self._streams:
            publisher.is_over = subscriber.is_over = True

    def await_progress(self):
        """Returns when messages that were published after this call have arrived."""
        marks = {publisher: publisher.sent + 20 for publisher, _ in self._streams}
        self._await(lambda publisher, subscriber: max(subscriber.numbers, default=0) > marks[publisher])

    def verify(self, *, qos1_repeats=True):
        for publisher, _ in self._streams:
            publisher.goes_on = False
        self._await(lambda publisher, subscriber: not publisher.open and publisher.sent - 1 in subscriber.numbers)
        for publisher, subscriber in self._streams:
            may_repeat = publisher.qos == 1 and qos1_repeats
            arrived = list(dict.fromkeys(subscriber.numbers)) if may_repeat else subscriber.numbers
            wrong = next((at for at, number in enumerate(arrived) if at != number), None)
            assert wrong is None, f"{publisher.topic} has {arrived[wrong : wrong + 30]} in the place of {wrong}"

    def _await(self, fact):
        for publisher, subscriber in self._streams:
            deadline = Deadline("", 60)
            while not fact(publisher, subscriber):
                deadline.what = (
                    f"{publisher.topic} goes on; {publisher.sent} were sent, and the last to arrive are {subscriber.numbers[-3:]}"
                )
                deadline.pause()
