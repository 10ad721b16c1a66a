# SPDX-License-Identifier: Apache-2.0
"""Publishers and subscribers of numbered messages, for the features of a soak."""

import base64
import hashlib
import math
import time
from types import SimpleNamespace

from harness import V5, V311
from harness.traffic.clients import key_of
from harness.traffic.crowd import Moment, Receiver, Sender

QUOTA_EXCEEDED = 0x97


class Source(Sender):
    """Publishes `rate` messages a second on ROOT/NAME/QOS, each with `padding` bytes that follow from its number."""

    # a write to a paused node must not block
    window = 50

    def __init__(self, soak, place, root, name, rate, *, version=None, padding=16, **habits):
        super().__init__(soak.crowd, place, name, version or soak.random.choice((V5, V311)), **habits)
        self.soak, self.root, self.padding, self.usual_rate = soak, root, padding, rate
        soak.sources.append(self)

    def join_late(self):
        """For a source that is created while the faults strike."""
        self.soak.tally.senders[self.name], self.rate = self, self.usual_rate
        return self

    @property
    def topics(self):
        return f"{self.root}/{self.name}/+"

    def topic_of(self, qos, number):
        return f"{self.root}/{self.name}/{qos}"

    def payload_of(self, qos, number):
        head = super().payload_of(qos, number)
        return head + b" " + hashlib.shake_128(head).digest(self.padding)

    def handle(self, found):
        refused = self.refused
        super().handle(found)
        if self.refused > refused and not (found.reason == QUOTA_EXCEEDED and self._may_be_refused()):
            self.soak.find(f"{self.name} got {found.reason:#x} although every store had room and a majority")

    def may_have_been_refused(self, key):
        # MQTT 5 has a code for a refusal, but that is lost with its connection too
        if key not in self.repeated:
            return False
        sent_at, answered_at = self.sent[key].at, self.acknowledged.get(key, math.inf)
        return any(began <= answered_at and sent_at <= ended for began, ended in self.soak.testbed.full_spans)

    def _may_be_refused(self):
        return self.soak.testbed.was_full(time.monotonic()) or self.soak.testbed.had_long_outage()


class Sink(Receiver):
    """Subscribes to a filter that matches the messages of these `sources` with these QoS."""

    def __init__(self, soak, place, name, topic_filter, sources, *, qos=(1, 2), version=None, **habits):
        super().__init__(soak.crowd, place, name, version or soak.random.choice((V5, V311)), topic_filter, **habits)
        self.soak, self.sources, self.qos = soak, {each.name: each for each in sources}, qos

    def wants(self, key):
        return key[0] in self.sources and key[1] in self.qos

    def note(self, found):
        name, *number = key = key_of(found)
        if not self.wants(key) or found.payload != self.sources[name].payload_of(*number):
            self.soak.find(f"{self.name} got a message that nobody sent to it: {found.topic} {found.payload[:40]}")
        else:
            super().note(found)


class Destination:
    """What an output's receiver has got, in the form in which the tally takes a subscriber."""

    is_clean = roams = False
    stay, gaps, unreleased = math.inf, (), ()

    def __init__(self, soak, name):
        self.soak, self.name = soak, name
        self.sources, self.arrivals = {}, {}
        self._event_ids = set()
        soak.audiences.append([self])

    def wants(self, key):
        return key[0] in self.sources

    def note(self, payload, at):
        name, *number = key = key_of(SimpleNamespace(payload=payload))
        if not self.wants(key) or payload != self.sources[name].payload_of(*number):
            self.soak.find(f"{self.name} got a message that nobody sent to it: {payload[:40]}")
        else:
            self.arrivals.setdefault(key, []).append(Moment(at, self.soak.testbed.services_place, 0))

    def note_event(self, event, at):
        """A webhook may repeat an event, but only with its id."""
        if event["id"] not in self._event_ids:
            self._event_ids.add(event["id"])
            self.note(payload_in(event), at)


def payload_in(event):
    return base64.b64decode(event["payload"]) if event["payload_encoding"] == "base64" else event["payload"].encode()
