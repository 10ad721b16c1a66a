# SPDX-License-Identifier: Apache-2.0
"""Retained messages that are set, replaced and cleared. In the end every node has what was acknowledged last."""

import collections
import contextlib
import time

from durability.soak.clients import Source
from durability.soak.features import Feature
from durability.soak.testbed import LOGIN
from harness import V5, Deadline
from harness.sessions import admitted
from harness.wire import publish

RATE = 4
# Two connections' messages have no order, so a topic changes again only long after its last acknowledgement.
SETTLED_SECONDS = 30


class Retainer(Source):
    def __init__(self, *arguments, **habits):
        super().__init__(*arguments, **habits)
        # (QoS, number) -> topic and payload
        self._messages = {}
        # topic -> the keys of its messages
        self.history = collections.defaultdict(list)

    def message(self, pid, qos, number, dup=False):
        if not dup:
            self.credit -= 1
            self.sent[self.name, qos, number] = self.moment()
            self._messages[qos, number] = self._draw(qos, number)
        return publish(self.version, *self._messages[qos, number], qos=qos, pid=pid, dup=dup, retain=True)

    def _draw(self, qos, number):
        draw, topic, payload = self.soak.random, f"retained/{len(self.history)}", self.payload_of(qos, number)
        earlier = f"retained/{draw.randrange(2 * len(self.history) + 1)}"
        if earlier in self.history:
            acknowledged_at = self.acknowledged.get(self.history[earlier][-1])
            if acknowledged_at and acknowledged_at + SETTLED_SECONDS < time.monotonic():
                topic, payload = earlier, draw.choice((payload, b""))
        self.history[topic].append((self.name, qos, number))
        return topic, payload

    def allowed(self, topic):
        """The last payload, and the one before it unless the last was acknowledged."""
        *earlier, last = self.history[topic]
        before = self._messages[earlier[-1][1:]][1] if earlier else b""
        return {self._messages[last[1:]][1], *([] if last in self.acknowledged else [before])}


class Retained(Feature):
    def begin(self):
        self._retainer = Retainer(self.soak, self.soak.testbed.places[0], "retained", "retainer", RATE, stay=5)

    def check(self):
        for node in self.soak.testbed.members:
            deadline = Deadline(f"{node.name} has caught up")
            with contextlib.suppress(AssertionError):
                while wrong := self._wrong(node):
                    time.sleep(min(1, deadline.left()))
            for topic, payload in wrong[:5]:
                story = "; ".join(self.soak.tally.story(key, []) for key in self._retainer.history[topic])
                self.soak.find(f"{node.name} has {len(wrong)} wrong retained messages, such as {payload[:16]} at {topic}: {story}")
        return f"{len(self._retainer.history)} retained topics"

    def _wrong(self, node):
        with node.inside():
            wire, _ = admitted(node, V5, "reader", clean=True, block=None, **LOGIN)
        with contextlib.closing(wire):
            wire.subscribe("retained/#", 0, amid_traffic=True)
            found = {}
            # nothing marks the end of the retained messages
            with contextlib.suppress(AssertionError):
                while message := wire.receive(seconds=1):
                    found[message.topic] = message.payload
        there = {topic: found.get(topic, b"") for topic in self._retainer.history}
        return [(topic, payload) for topic, payload in there.items() if payload not in self._retainer.allowed(topic)]
