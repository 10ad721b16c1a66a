# SPDX-License-Identifier: Apache-2.0
"""Plays steps against the nodes of one broker, and records what each client gets. Only facts end a step."""

import collections
import select
import time

from harness import DEADLINE, Deadline, unique
from protocol.differential.connection import Connection
from protocol.differential.scenario import (
    FAR,
    SHORT,
    Break,
    Connect,
    Filter,
    Leave,
    Messages,
    Publish,
    ReadSlowly,
    Subscribe,
    Unsubscribe,
)

# Seconds without a byte after which a fence may have been dropped. No reader pauses for as long.
SILENCE = 0.7


class Trouble(Exception):
    """The broker refused or closed a client, or left it without an answer."""

    def __init__(self, client, what):
        super().__init__(f"client {client} was {what}")
        self.client = client


class Player:
    """`patience` is for how many seconds no byte may move before a wait fails.

    `drops_answers` is for Debian's mosquitto, which drops packets of any type while 1,000 wait for a client.
    """

    def __init__(self, nodes, patience=DEADLINE, drops_answers=False):
        self.nodes, self.patience, self.drops_answers = nodes, patience, drops_answers
        # Seconds for which a node may lack a retained message.
        self.retained_patience = patience
        # by client and message, the deliveries
        self.inboxes = collections.defaultdict(dict)
        # by step, the messages that its filter `retained` found
        self.retained = {}
        # (step, client) of each CONNACK with Session Present; 3.1 has no such flag, and always counts
        self.resumed = set()
        self.step = -1
        self._current, self._open, self._breaks = {}, [], {}

    def close(self):
        for connection in self._open:
            connection.close()

    def play(self, step, is_complete=lambda: True, retained=frozenset()):
        """Plays the next step. It lasts until `is_complete()`, or until patience ends, and finds `retained` at each node."""
        self.step += 1
        for connection in self._open:
            connection.step = self.step
        for action in step.actions:
            self._begin(action)
        self._await_answers()
        if step.lapse:
            self._lapse()
        if self._run_until(is_complete):
            self._await_quiet()
        for connection in self._open:
            connection.set_pace(None)
            connection.messages_until_break = None
        for action in step.actions:
            if isinstance(action, Connect) and self._current[action.client].connack.resumed:
                self.resumed.add((self.step, action.client))
        if step.retained:
            self.retained[self.step] = set.intersection(*(self._probe(node, step.retained, retained) for node in self._places()))

    def _places(self):
        return range(len(self.nodes))

    def _begin(self, action):
        connection = self._current.get(action.client)
        match action:
            case Connect():
                self._connect(action)
            case Subscribe():
                connection.subscribe(action)
            case Unsubscribe():
                connection.unsubscribe(action)
            case Publish():
                connection.publish(action)
            case Leave():
                connection.leave(action)
            case ReadSlowly():
                connection.set_pace(action)
            case Break():
                connection.messages_until_break = action.after
                self._breaks[action.client] = action.connect

    def _connect(self, connect, inbox=None):
        def complain(what):
            raise Trouble(connect.client, what)

        if old := self._current.get(connect.client):
            old.is_ending = True
        inbox = self.inboxes[connect.client] if inbox is None else inbox
        connection = self._new_connection(connect, inbox, complain)
        connection.step = self.step
        self._current[connect.client] = connection
        self._open.append(connection)

    def _new_connection(self, connect, inbox, complain):
        return Connection(self.nodes[connect.node % len(self.nodes)], connect, inbox, complain)

    def _run_until(self, fact, patience=None):
        """Returns False if the fact does not hold and nothing moves any more."""
        patience = patience or self.patience
        end = time.monotonic() + patience
        while True:
            self._open = [each for each in self._open if each.is_open]
            writers = [each for each in self._open if each.write()]
            if fact():
                return True
            pauses = {each: each.pause_left() for each in self._open}
            left = max(end - time.monotonic(), 0)
            readers = [each for each, pause in pauses.items() if not pause]
            readable, writable, _ = select.select(readers, writers, [], min([left, *filter(None, pauses.values())]))
            for connection in readable:
                connection.read()
                if connection.messages_until_break == 0:
                    connection.reset()
                    self._connect(self._breaks[connection.connect.client])
            if readable or writable:
                end = time.monotonic() + patience
            elif not left:
                return False

    def _is_idle(self):
        return not any(each.is_busy for each in self._open)

    def _await_answers(self):
        if not self._run_until(self._is_idle):
            waiting = next(each for each in self._open if each.is_busy)
            raise Trouble(waiting.connect.client, f"left without {'a close' if waiting.is_ending else 'an answer'}")

    def _await_quiet(self):
        """Fences all clients until a round brings nothing else. mosquitto has one thread, so it has then sent all it will."""
        # A publisher's answer in the first round is what makes the next one conclusive for the subscribers.
        before = None
        while True:
            for connection in self._open:
                connection.fence()
            if self.drops_answers and not self._run_until(self._is_idle, SILENCE):
                for connection in self._open:
                    if connection.open_fence:
                        connection.fence()
            self._await_answers()
            heard = [(each, each.heard) for each in self._open]
            if heard == before:
                return
            before = heard

    def _lapse(self):
        """Waits for a will that each node delays for longer than SHORT."""
        topic, inbox, names = unique("alarm"), {}, [f"alarm{place}" for place in self._places()]
        self._connect(Connect("listener", unique()), inbox)
        self._begin(Subscribe("listener", (Filter(f"{topic}/+", 1),)))
        for place, name in enumerate(names):
            will = Messages(0, (f"{topic}/{place}",), qos=1)
            self._connect(Connect(name, unique(), node=place, will=will, will_delay=SHORT + 1, properties={"session_expiry": FAR}))
        self._await_answers()
        for name in names:
            self._begin(Leave(name, None))
        if not self._run_until(lambda: len(inbox) == len(names)):
            raise Trouble("listener", "left without a delayed will")
        self._begin(Leave("listener", 0))
        self._await_answers()

    def _probe(self, node, text, wanted):
        """The retained messages that a new subscriber gets, once they include `wanted` or patience has ended."""
        end = time.monotonic() + self.retained_patience
        while True:
            inbox = {}
            self._connect(Connect("probe", unique(), node=node), inbox)
            self._begin(Subscribe("probe", (Filter(text),)))
            self._await_quiet()
            self._begin(Leave("probe", 0))
            self._await_answers()
            found = {key for key, deliveries in inbox.items() if any(each.retain for each in deliveries)}
            if found >= wanted or time.monotonic() > end:
                return found
            Deadline("retained messages").pause()
