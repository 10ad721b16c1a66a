# SPDX-License-Identifier: Apache-2.0
"""Outputs whose receivers refuse a message above a size. With `take(0)` they refuse everything."""

import contextlib
import json
import threading

from harness import V5, unique
from harness.bridges.brokers import bridge, rule
from harness.bridges.unruly import NOT_AUTHORIZED, REFUSE, Remote
from harness.outputs import kinds
from harness.problems import LETTERS, letters
from harness.wire import PUBACK, PUBLISH, ack

# The `size` of a good and of a bad message, and the limit between them.
GOOD, LIMIT, BAD = 0, 1000, 1200


class Refusing:
    """What the table of refusals needs beyond an `Output`."""

    # A crash or a lost node repeats no message.
    is_exactly_once = False

    @property
    def source(self):
        """Of its dead letters."""
        return self.name

    def take(self, bytes_max):
        raise NotImplementedError

    def payload_in(self, letter):
        return letter["bytes"].decode()

    def letters(self, site):
        """The keys of the dead letters. A Kafka letter without a topic is a connect."""
        admin = site.api()
        lists = (of for of in admin.get(LETTERS) if of["source"] == self.source)
        found = (letter for of in lists for letter in letters(admin, self.source, node=of["node"]))
        return {kinds.key_in(self.payload_in(letter)) for letter in found if letter["bytes"]}


class Sink(Refusing, kinds.Sink):
    is_exactly_once = True

    def take(self, bytes_max):
        check = f"ADD CONSTRAINT small CHECK (length(payload) <= {bytes_max}) NOT VALID"
        self._table.server.sql(f"ALTER TABLE {self._table.name} DROP CONSTRAINT IF EXISTS small, {check}")


class Bridge(Refusing, kinds.Connecting):
    name = "bridge/hub"

    def __init__(self, version=V5):
        self.remote = Remote(version, receive_maximum=20)
        super().__init__(self.remote.bridge_port)
        self.enter_context(contextlib.closing(self.remote))

    def settings(self, _directory):
        block = bridge(self._link.port, rule(kinds.FILTER, qos=2), version=self.remote.version, notifications=False)
        return {"mqtt": {"bridges": [block | self.keys]}}

    def take(self, bytes_max):
        self.remote.judge = lambda packet: REFUSE if packet.kind == PUBLISH and len(packet.payload) > bytes_max else None

    def received(self):
        return [kinds.key_in(message.payload.decode()) for message in self.remote.messages]


class Webhook(Refusing, kinds.Webhook):
    def take(self, bytes_max):
        self.receiver.answer = lambda request: 422 if any(len(event["payload"]) > bytes_max for event in request.events) else 200

    def payload_in(self, letter):
        return json.loads(letter["bytes"])["payload"]


class Kafka(Refusing, kinds.Kafka):
    @property
    def source(self):
        return f"kafka/{self._topic}"

    def take(self, bytes_max):
        self._kafka.admin("set", self._topic, "max.message.bytes", bytes_max)
        # Kafka has applied the limit once a later topic is listed
        self._kafka.create(unique("t"))


class Worker(kinds.Reader):
    """One connection of a group's worker."""

    def __init__(self, broker, group):
        self._group = group
        super().__init__(broker, group.name.removeprefix("group/"))

    def handle(self, found):
        if found.kind == PUBLISH and len(found.payload) > self._group.bytes_max:
            self.send(ack(PUBACK, found.pid, NOT_AUTHORIZED))
        else:
            super().handle(found)

    def note(self, found):
        self._group.done.append(kinds.key_in(found.payload.decode()))


class Group(Refusing, kinds.Group):
    """Its worker runs in a thread, and goes to a living node whenever its connection ends."""

    source = "group/workers"

    def __init__(self):
        super().__init__()
        self.bytes_max, self.done, self._is_over = 0, [], threading.Event()

    def take(self, bytes_max):
        self.bytes_max = bytes_max

    def open(self, site):
        (thread := threading.Thread(target=self._work, args=(site,))).start()
        self.callback(thread.join)
        self.callback(self._is_over.set)

    def _work(self, site):
        while not self._is_over.wait(0.01):
            for node in site.living[:1]:
                # the node may be starting, or be killed
                with contextlib.suppress(OSError, AssertionError), contextlib.closing(Worker(node, self)) as worker:
                    while not self._is_over.is_set():
                        worker.read()

    def received(self):
        return list(self.done)
