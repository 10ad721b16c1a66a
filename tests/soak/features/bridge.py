# SPDX-License-Identifier: Apache-2.0
"""A bridge to mosquitto, with QoS 1 and 2 in both directions."""

from bridges.brokers import Mosquitto, rule
from harness import V5
from soak.clients import Sink, Source
from soak.features import Feature

RATE, PORT = 6, 1883


class Bridge(Feature):
    def __init__(self, soak):
        super().__init__(soak)
        testbed = soak.testbed
        with testbed.inside(testbed.services_place):
            remote = Mosquitto(testbed.directory / "mosquitto", lines=[f"listener {PORT} {testbed.services_host}"])
        testbed.callback(remote.stop)
        testbed.nodes[testbed.services_place] = remote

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
        incoming = Source(soak, there, "in", "pub-in", RATE, version=V5)
        # mosquitto's Receive Maximum
        incoming.window = 20
        soak.audiences.append([Sink(soak, there, "sub-out", outgoing.topics, [outgoing], version=V5)])
        soak.audiences.append([Sink(soak, here, "sub-in", incoming.topics, [incoming], roams=True)])
