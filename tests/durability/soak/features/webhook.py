# SPDX-License-Identifier: Apache-2.0
"""A webhook whose receiver is away half of the time, so that the faults meet a backlog. The tally counts it as a subscriber."""

from durability.soak.clients import Destination, Source
from durability.soak.features import Feature
from harness.servers.receiver import Receiver

RATE, SPELL_SECONDS = 6, (5, 20)


class Webhook(Feature):
    def __init__(self, soak):
        super().__init__(soak)
        testbed = soak.testbed
        with testbed.inside(testbed.services_place):
            self._receiver = Receiver(host=testbed.services_host).open()
        testbed.callback(self._receiver.close)
        self._receiver.answer = lambda _request: 503 if self._is_away else 200
        self._events = Destination(soak, "the webhook's receiver")
        self._is_away, self._changes_at, self._noted = False, 0, 0

    def settings(self):
        keys = {"events": ["message.publish"], "topics": ["hooked/#"], "batch": self.soak.random.choice((10, 50))}
        return {"events": {"webhooks": [self._receiver.webhook(name="numbered", **keys)]}}

    def tick(self, now):
        soak = self.soak
        if not self._events.sources:
            for name, place, habits in (("pub-hooked", 0, {"roams": True}), ("pub-hooked-hops", 1, {"stay": 5})):
                self._events.sources[name] = Source(soak, soak.testbed.places[place], "hooked", name, RATE, **habits).join_late()
        if now >= self._changes_at:
            self._is_away, self._changes_at = not self._is_away, now + soak.random.uniform(*SPELL_SECONDS)

    def end(self):
        self._is_away = False

    def pending(self):
        for request in self._receiver.accepted[self._noted :]:
            self._noted += 1
            for event in request.events:
                self._events.note_event(event, request.at)
        return ()

    def check(self):
        if self._events.sources and not self._events.arrivals:
            self.soak.find("the webhook has sent nothing")
        return f"{len(self._events.arrivals)} messages through a webhook"
