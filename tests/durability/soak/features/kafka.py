# SPDX-License-Identifier: Apache-2.0
"""A Kafka that is out of reach half of the time. The tally counts it as a subscriber. Short soaks spare themselves its JVM."""

import base64
import contextlib
import time

import yaml

from durability.soak.clients import Destination, Source
from durability.soak.features import Feature
from harness.bridges.link import Link
from harness.servers.kafka import Kafka as Server

RATE, SPELL_SECONDS, TOPIC = 6, (5, 20), "numbered"


class Kafka(Feature):
    def __init__(self, soak):
        super().__init__(soak)
        self._records = Destination(soak, "Kafka's topic")
        self._server = self._link = None
        self._changes_at, self._noted = 0, set()
        testbed = soak.testbed
        self._path = testbed.directory / "kafka.yml"
        if not soak.plan.has_long_faults:
            return
        with testbed.inside(testbed.services_place):
            self._server = testbed.enter_context(contextlib.closing(Server(proxy_host=testbed.services_host)))
            self._server.create(TOPIC)
            link = Link(self._server.ports["PROXIED"], address=(testbed.services_host, self._server.proxy_port))
            self._link = testbed.enter_context(contextlib.closing(link))
        options = {"brokers": [f"{testbed.services_host}:{link.port}"], "topic": TOPIC}
        self._path.write_text(yaml.safe_dump({"kafka-options": options, "rules": {"topics": ["streamed/#"]}}))

    def settings(self):
        return {"bridge-way": 1, "bridge-path": str(self._path)} if self._server else {}

    def tick(self, now):
        soak = self.soak
        if not self._server:
            return
        if not self._records.sources:
            for name, place, habits in (("pub-streamed", 0, {"roams": True}), ("pub-streamed-hops", 1, {"stay": 5})):
                self._records.sources[name] = Source(soak, soak.testbed.places[place], "streamed", name, RATE, **habits).join_late()
        if now >= self._changes_at:
            self._changes_at = now + soak.random.uniform(*SPELL_SECONDS)
            self._link.cut(stays_down=self._link.is_up)

    def end(self):
        if self._link:
            self._link.is_up = True

    def pending(self):
        """Records have no ids, and any of them may be repeated."""
        if self._records.sources:
            with self.soak.testbed.inside(self.soak.testbed.services_place):
                records = [record.json for record in self._server.read(TOPIC)]
            for payload in (base64.b64decode(record["payload"]) for record in records if record["action"] == "publish"):
                if payload not in self._noted:
                    self._noted.add(payload)
                    self._records.note(payload, time.monotonic())
        return ()

    def check(self):
        if self._records.sources and not self._records.arrivals:
            self.soak.find("Kafka has got nothing")
        return self._server and f"{len(self._records.arrivals)} records in Kafka"
