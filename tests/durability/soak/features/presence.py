# SPDX-License-Identifier: Apache-2.0
"""Presence events, as topics and through a webhook. In the end both consumers agree with the API on who is connected."""

import json

from durability.soak.features import Feature
from harness import V5
from harness.outputs.presence import FILTER, online
from harness.servers.receiver import Receiver as Webhook
from harness.traffic.crowd import Receiver


class Consumer(Receiver):
    def __init__(self, *arguments, **habits):
        super().__init__(*arguments, **habits)
        self.events = []

    def note(self, found):
        self.events.append(json.loads(found.payload))


class Presence(Feature):
    def __init__(self, soak):
        super().__init__(soak)
        testbed = soak.testbed
        with testbed.inside(testbed.services_place):
            self._webhook = Webhook(host=testbed.services_host).open()
        testbed.callback(self._webhook.close)

    def settings(self):
        return {"events": {"topics": True, "webhooks": [self._webhook.webhook(batch=self.soak.random.choice((1, 50)))]}}

    def begin(self):
        self._consumer = Consumer(self.soak.crowd, self.soak.testbed.places[0], "consumer", V5, FILTER, roams=True)
        self._clients = set()

    def tick(self, _now):
        self._clients.update(self.soak.crowd.clients)

    def pending(self):
        status, listed = self.soak.testbed.members[0].ask("/api/v1/cluster/clients")
        if status != 200:
            yield f"the list of clients: {listed}"
            return
        truth = {client["id"]: client["ip"] for client in listed if client["online"]}
        dropped = {each.name for each in self._clients if each.diary and self.soak.testbed.may_have_dropped(each.diary[-1][0])}
        for name, consumer in (("topics", self._consumer), ("webhook", self._webhook)):
            believed = online(consumer.events)
            # the topics never say what happened before their consumer had subscribed, or while its store was full
            unheard = truth.keys() - {event["clientid"] for event in consumer.events} | dropped if name == "topics" else set()
            for client in sorted(truth.keys() | believed.keys()):
                if truth.get(client) != believed.get(client) and client not in unheard and not client.startswith("$bridge:"):
                    last = [event for event in consumer.events if event["clientid"] == client][-3:]
                    yield f"{client} is at {truth.get(client)}, but by the {name} at {believed.get(client)}: {last}"

    def check(self):
        return f"{len(self._webhook.events)} events"
