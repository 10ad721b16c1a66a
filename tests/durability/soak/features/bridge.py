# SPDX-License-Identifier: Apache-2.0
"""A bridge to mosquitto, with QoS 1 and 2 in both directions."""

import collections

from durability.soak.clients import Sink, Source
from durability.soak.features import Feature
from harness import V5
from harness.bridges.brokers import Mosquitto, rule
from harness.wire import properties

RATE, PORT = 6, 1883
REFUSAL = b'bridge=hub error="this broker has no room'
# from a refusal until this feature has read of it
NOTICE_SECONDS = 2


class RemoteSource(Source):
    """The bridge repeats a message for which the cluster had no room, behind those in flight: see docs/bridges.md."""

    def __init__(self, *arguments, **habits):
        super().__init__(*arguments, **habits)
        self.refusals = []

    def may_be_overtaken(self, key, arrived_at):
        was_on_its_way = (self.sent[key].at <= at <= arrived_at + NOTICE_SECONDS for at in self.refusals)
        return super().may_be_overtaken(key, arrived_at) or any(was_on_its_way)


class RemoteSink(Sink):
    """mosquitto 2.0.11 reorders the messages that it queues for a client. With this window it queues none."""

    def greeting(self, **settings):
        return super().greeting(block=properties(session_expiry=86_400, receive_maximum=65_535), **settings)


class Bridge(Feature):
    def __init__(self, soak):
        super().__init__(soak)
        testbed = soak.testbed
        with testbed.inside(testbed.services_place):
            remote = Mosquitto(testbed.directory / "mosquitto", lines=[f"listener {PORT} {testbed.services_host}"])
        testbed.callback(remote.stop)
        testbed.nodes[testbed.services_place] = remote
        self._log_offsets = collections.Counter()

    def settings(self):
        bridge = {"name": "hub", "address": f"mqtt://{self.soak.testbed.services_host}:{PORT}", "protocol": "5"}
        # a change makes the bridge connect again at SIGHUP
        bridge["max-inflight"] = self.soak.random.choice((10, 20))
        return {"mqtt": {"bridges": [bridge | {"topics": [rule("out/#", "out", 2), rule("in/#", "in", 2)]}]}}

    def begin(self):
        soak, testbed = self.soak, self.soak.testbed
        here, there = testbed.places[0], testbed.services_place

        def is_connected():
            return all(bridge["state"] == "connected" for bridge in testbed.members[0].ask("/api/v1/bridges")[1])

        testbed.until(is_connected, "the bridge is connected")
        outgoing = Source(soak, here, "out", "pub-out", RATE, roams=True)
        incoming = self._incoming = RemoteSource(soak, there, "in", "pub-in", RATE, version=V5)
        # mosquitto's Receive Maximum
        incoming.window = 20
        soak.audiences.append([RemoteSink(soak, there, "sub-out", outgoing.topics, [outgoing], version=V5)])
        soak.audiences.append([Sink(soak, here, "sub-in", incoming.topics, [incoming], roams=True)])

    def tick(self, now):
        for path in self.soak.testbed.directory.glob("node*.log"):
            with path.open("rb") as log:
                log.seek(self._log_offsets[path])
                lines = log.read().rpartition(b"\n")[0]
            self._log_offsets[path] += len(lines)
            if REFUSAL in lines:
                self._incoming.refusals.append(now)
