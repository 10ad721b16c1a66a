# SPDX-License-Identifier: Apache-2.0
"""A bridge's remote and a webhook's receiver that misbehave by the seed. In the end all has arrived, or is a dead letter."""

import base64
import json
import threading
import time
from types import SimpleNamespace

from bridges.brokers import rule
from bridges.moods import Moods
from bridges.unruly import Remote
from crash.clients import key_of
from harness import V5
from harness.receiver import Receiver
from harness.wire import PUBLISH
from soak.clients import Source
from soak.faults import FAULTS, Trait
from soak.features import Feature

RATE, SPELL_EVERY_SECONDS, READ_EVERY_SECONDS = 4, 5, 3
# events that come this soon after their node's start may be from before it, when a crash may lose them
REPLAY_SECONDS = 30


class Unruly(Feature):
    def __init__(self, soak):
        super().__init__(soak)
        testbed, seconds = soak.testbed, soak.plan.seconds
        count = int(seconds / SPELL_EVERY_SECONDS) + 4
        self._moods = [Moods(soak.plan.seed, seconds, count, is_http=is_http) for is_http in (False, True)]
        # the messages that the remote has not taken at once, and each node's process with the time of its start
        self._troubled, self._starts = set(), {}
        self._lettered, self._is_over = set(), threading.Event()
        testbed.callback(self._is_over.set)
        with testbed.inside(testbed.services_place):
            self._remote = Remote(V5, self._judge, testbed.services_host)
            self._receiver, self._twin = (Receiver(host=testbed.services_host).open() for _ in range(2))
        self._receiver.answer = self._moods[1].of_request
        for service in (self._remote, self._receiver, self._twin):
            testbed.callback(service.close)

    def _judge(self, packet):
        action = self._moods[0].of_packet(packet)
        if action and packet.kind == PUBLISH and packet.topic.startswith("far/"):
            self._troubled.add(key_of(packet))
        return action

    def settings(self):
        address = f"mqtt://{self.soak.testbed.services_host}:{self._remote.bridge_port}"
        bridge = {"name": "unruly", "address": address, "protocol": "5", "keepalive": "5s", "topics": [rule("far/#", "out", 2)]}
        keys = {"events": ["message.publish"], "topics": ["far/#"], "timeout": 2}
        webhooks = [self._receiver.webhook(name="unruly", **keys), self._twin.webhook(name="twin", **keys)]
        return {"mqtt": {"bridges": [bridge]}, "events": {"webhooks": webhooks}}

    def begin(self):
        self.soak.testbed.until(lambda: self._remote.connects, "the unruly remote has its bridge")
        self._source, self._has_begun = Source(self.soak, self.soak.testbed.places[0], "far", "pub-far", RATE, roams=True), False

    def tick(self, now):
        for node in self.soak.testbed.members:
            if self._starts.get(node.name, (None,))[0] is not node.process:
                self._starts[node.name] = (node.process, now)
        if not self._has_begun:
            self._has_begun = True
            for moods in self._moods:
                moods.start()
            threading.Thread(target=self._keep_reading_letters, daemon=True).start()

    def end(self):
        self.tick(time.monotonic())
        self._is_over.set()
        for moods in self._moods:
            moods.stop()

    def _letters(self, source):
        for node in self.soak.testbed.members:
            start = 0
            while start is not None:
                status, page = node.ask("/api/v1/dead-letters/messages", source=source, page_size=1000, **{"from": start})
                yield from (base64.b64decode(letter["payload_base64"]) for letter in (page["items"] if status == 200 else ()))
                start = page["next"] if status == 200 else None

    def _read_letters(self):
        self._lettered.update([key_of(SimpleNamespace(payload=payload)) for payload in self._letters("bridge/unruly")])

    def _keep_reading_letters(self):
        """Dead letters have no copies, so they are read before a fault can destroy their disk."""
        while not self._is_over.wait(READ_EVERY_SECONDS):
            self._read_letters()

    def pending(self):
        self._read_letters()
        there = {key_of(message) for message in self._remote.messages if message.topic.startswith("far/")}
        there |= self._lettered
        # a disk may be lost between two readings
        has_lost_disk = any(Trait.DESTROYS in FAULTS[name].traits for name in +self.soak.faults)
        if missing := self._source.acknowledged.keys() - there - (self._troubled if has_lost_disk else set()):
            yield f"the unruly remote lacks {len(missing)} messages, from {min(missing)} on"
        heard = {event["payload"] for event in [*self._receiver.events, *map(json.loads, self._letters("webhook/unruly"))]}
        starts = {node.name: self._starts[node.name][1] + REPLAY_SECONDS for node in self.soak.testbed.members}
        owed = [(request.at, event) for request in self._twin.accepted for event in request.events]
        if missing := [of for at, of in owed if at > starts.get(of["node"], at) and of["payload"] not in heard]:
            yield f"the unruly receiver lacks {len(missing)} events, from {missing[0]} on"

    def check(self):
        return f"{len(self._troubled)} messages met an unruly remote, in {len(self._remote.connects)} connections"
