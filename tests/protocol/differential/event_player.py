# SPDX-License-Identifier: Apache-2.0
"""Plays scenarios in which clients reply, and an operator ends their connections. A refusing CONNACK is final."""

import collections
import time

from harness import DEADLINE, unique, wire
from protocol.differential.connection import Connection
from protocol.differential.player import Player, Trouble
from protocol.differential.scenario import BALANCER, Checkpoint, Connect, Drop, Filter, Leave, Recovery, Request, Subscribe

# Seconds between two looks at a fact that no socket announces.
POLL = 0.05
# A client that a draining node drops again connects after so many seconds, and at most so often.
RETRY_PAUSE, RETRIES = 0.2, 50


class EventConnection(Connection):
    """`unreleased` has the ids of the QoS 2 messages that await PUBREL. It belongs to the session."""

    def __init__(self, *arguments, unreleased, on_message, on_end):
        super().__init__(*arguments)
        self.unreleased, self.on_message, self.on_end = unreleased, on_message, on_end
        # The client does not know it, and goes on acknowledging.
        self.is_being_dropped = False

    @property
    def is_busy(self):
        return super().is_busy or (self.is_open and self.is_being_dropped)

    def _handle(self, packet):
        if packet.kind == wire.CONNACK and packet.reason:
            self.complain(f"refused with CONNACK {packet.reason:#04x} {packet.properties.get('reason_string', '')}".strip())
        elif packet.kind == wire.CONNACK and not packet.resumed:
            self.unreleased.clear()
        elif packet.kind == wire.PUBREL:
            self.unreleased.discard(packet.pid)
        super()._handle(packet)

    def _deliver(self, key, delivery, pid):
        if delivery.qos == 2:
            if pid in self.unreleased:
                return
            self.unreleased.add(pid)
        super()._deliver(key, delivery, pid)
        self.on_message(self, key, delivery)

    def _end(self, how):
        if self.is_being_dropped or self.on_end(self):
            self.close()
        else:
            super()._end(how)


class EventPlayer(Player):
    """Without an `operator`, which is at mosquitto, an event only drops connections."""

    def __init__(self, nodes, patience=DEADLINE, drops_answers=False, operator=None):
        super().__init__(nodes, patience, drops_answers)
        self.operator = operator
        # by client, the key and delivery of each message in the order of arrival
        self.arrivals = collections.defaultdict(list)
        # by client, how often a draining node has dropped it after its return
        self.retries = collections.Counter()
        # by the step of a checkpoint, each node's retained messages
        self.snapshots = {}
        # by the topic of a request and its number, the reply that is yet to be sent
        self._replies = {}
        # by client, what it did in the step of its last CONNECT
        self._greetings = {}

    def play(self, step, is_complete=lambda: True, retained=frozenset()):
        for action in step.actions:
            if isinstance(action, Connect):
                self._greetings[action.client] = [each for each in step.actions if each.client == action.client]
        if self.operator:
            end = time.monotonic() + step.pause
            self._poll(lambda: time.monotonic() >= end)
        if isinstance(step.operator, Checkpoint | Recovery):
            self._await_operator(step.operator)
        elif step.operator:
            self._play_event(step)
            return
        super().play(step, is_complete, retained)
        if any(isinstance(action, Request) for action in step.actions):
            # A reply of QoS 0 leaves no trace in the round of fences that it is sent in.
            self._await_quiet()

    def await_messages(self, is_complete, patience):
        if not is_complete() and self._run_until(is_complete, patience):
            self._await_quiet()

    def take_snapshot(self, text):
        """Notes by topic the key of each retained message that a new subscriber gets, at each node."""
        found = self.snapshots[self.step] = []
        for place in self._places():
            inbox = {}
            self._connect(Connect("probe", unique(), node=place), inbox)
            self._begin(Subscribe("probe", (Filter(text),)))
            self._await_quiet()
            self._begin(Leave("probe", 0))
            self._await_answers()
            found.append({key[0]: key for key, deliveries in inbox.items() if any(each.retain for each in deliveries)})
        return found

    def _poll(self, fact):
        while not self._run_until(fact, POLL):
            pass

    def _await_operator(self, wait):
        if self.operator:
            if isinstance(wait, Checkpoint):
                self.operator.begin(wait)
            self._poll(self.operator.is_done)

    def _play_event(self, step):
        self.step += 1
        for connection in self._open:
            connection.step = self.step
        drops = [action for action in step.actions if isinstance(action, Drop)]
        if self.operator:
            for drop in drops:
                self._current[drop.client].is_being_dropped = True
            self.operator.begin(step.operator)
        else:
            for drop in drops:
                self._begin(drop)
            self._await_answers()
        for action in step.actions:
            if action not in drops:
                self._begin(action)
        self._await_answers()
        # At corqtt, fences would keep the clients from returning early in the event.
        if not self.operator:
            self._await_quiet()

    def _begin(self, action):
        if isinstance(action, Request):
            self._replies[action.messages.topics[0], b"%d.0" % action.messages.number] = action.reply
        super()._begin(action)

    def _new_connection(self, connect, inbox, complain):
        is_balanced = self.operator and connect.node == BALANCER
        broker = self.operator.balancer if is_balanced else self.nodes[connect.node % len(self.nodes)]
        old = self._current.get(connect.client)
        unreleased = old.unreleased if old and old.connect.session_expiry and not connect.clean else set()
        callbacks = {"on_message": self._handle_message, "on_end": self._retry}
        return EventConnection(broker, connect, inbox, complain, unreleased=unreleased, **callbacks)

    def _handle_message(self, connection, key, delivery):
        client = connection.connect.client
        self.arrivals[client].append((key, delivery))
        if key in self._replies and self._replies[key].client == client:
            connection.publish(self._replies.pop(key))

    def _retry(self, connection):
        """Until HAProxy has noticed a drain, the node still gets clients, and drops them too. Returns whether this is one."""
        client = connection.connect.client
        if connection.is_ending or connection.connect.node != BALANCER or not (self.operator and self.operator.is_draining):
            return False
        self.retries[client] += 1
        if self.retries[client] > RETRIES:
            raise Trouble(client, f"dropped {RETRIES} times during the drain")
        time.sleep(RETRY_PAUSE)
        for action in self._greetings[client]:
            self._begin(action)
        return True
