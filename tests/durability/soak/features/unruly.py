# SPDX-License-Identifier: Apache-2.0
"""A bridge's remote and a webhook's receiver that misbehave by the seed. In the end all has arrived, or is a dead letter."""

import base64
import json
from types import SimpleNamespace

from durability.soak.clients import Source, payload_in
from durability.soak.features import Feature
from harness import V5
from harness.bridges.brokers import rule
from harness.bridges.moods import Moods
from harness.bridges.unruly import Remote
from harness.servers.receiver import Receiver
from harness.traffic.clients import key_of
from harness.wire import PUBLISH

RATE, SPELL_EVERY_SECONDS = 4, 5


class Unruly(Feature):
    def __init__(self, soak):
        super().__init__(soak)
        testbed, seconds = soak.testbed, soak.plan.seconds
        count = int(seconds / SPELL_EVERY_SECONDS) + 4
        self._moods = [Moods(soak.plan.seed, seconds, count, is_http=is_http) for is_http in (False, True)]
        # the messages that the remote has not taken at once
        self._troubled, self._source = set(), None
        with testbed.inside(testbed.services_place):
            self._remote = Remote(V5, self._judge, testbed.services_host)
            self._receiver = Receiver(host=testbed.services_host).open()
        self._receiver.answer = self._moods[1].of_request
        for service in (self._remote, self._receiver):
            testbed.callback(service.close)

    def _judge(self, packet):
        action = self._moods[0].of_packet(packet)
        if action and packet.kind == PUBLISH and packet.topic.startswith("far/"):
            self._troubled.add(key_of(packet))
        return action

    def settings(self):
        address = f"mqtt://{self.soak.testbed.services_host}:{self._remote.bridge_port}"
        bridge = {"name": "unruly", "address": address, "protocol": "5", "keepalive": "5s", "topics": [rule("far/#", "out", 2)]}
        webhooks = [self._receiver.webhook(name="unruly", events=["message.publish"], topics=["far/#"], timeout=2)]
        return {"mqtt": {"bridges": [bridge]}, "events": {"webhooks": webhooks}}

    def begin(self):
        self.soak.testbed.until(lambda: self._remote.connects, "the unruly remote has its bridge")

    def tick(self, _now):
        if self._source is None:
            self._source = Source(self.soak, self.soak.testbed.places[0], "far", "pub-far", RATE, roams=True).join_late()
            for moods in self._moods:
                moods.start()

    def end(self):
        for moods in self._moods:
            moods.stop()

    def _letters(self, source):
        for node in self.soak.testbed.members:
            start = 0
            while start is not None:
                status, page = node.ask("/api/v1/dead-letters/messages", source=source, page_size=1000, **{"from": start})
                yield from (base64.b64decode(letter["payload_base64"]) for letter in (page["items"] if status == 200 else ()))
                start = page["next"] if status == 200 else None

    def pending(self):
        forwarded = [message.payload for message in self._remote.messages if message.topic.startswith("far/")]
        events = [*self._receiver.events, *map(json.loads, self._letters("webhook/unruly"))]
        for name, payloads in (("remote", [*forwarded, *self._letters("bridge/unruly")]), ("receiver", map(payload_in, events))):
            there = {key_of(SimpleNamespace(payload=payload)) for payload in payloads}
            if missing := self._source and self._source.acknowledged.keys() - there:
                yield f"the unruly {name} lacks {len(missing)} messages, from {min(missing)} on"

    def check(self):
        return f"{len(self._troubled)} messages met an unruly remote, in {len(self._remote.connects)} connections"
