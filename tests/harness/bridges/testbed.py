# SPDX-License-Identifier: Apache-2.0
"""Starts brokers, links and clients, and stops them in the end."""

import contextlib

from harness import V5, unique
from harness.bridges.brokers import Corqtt, Mosquitto, report
from harness.bridges.link import Link
from harness.client import World
from harness.cluster import Cluster, place_of


class Bed(contextlib.ExitStack):
    def __init__(self, directory):
        super().__init__()
        self.directory, self.brokers = directory, []

    def broker(self, kind="corqtt", *arguments, **settings):
        made = {"corqtt": Corqtt, "mosquitto": Mosquitto}[kind](self.directory / unique(), *arguments, **settings)
        self.brokers.append(made)
        self.callback(made.stop)
        return made

    def site(self, bridge, **settings):
        """A corqtt whose bridge is connected."""
        made = self.broker(bridges=[bridge], **settings)
        report(made)
        return made

    def link(self, remote, round_trip=0.0):
        return self.enter_context(contextlib.closing(Link(remote.bridge_port, round_trip)))

    def client(self, broker, *filters, **settings):
        made = self.enter_context(contextlib.closing(World(broker, V5))).connect(**settings)
        if filters:
            made.subscribe(*filters, qos=1, as_published=True)
        return made


def until(client, last):
    """The topics and payloads that arrive before a message on the topic `last`."""
    found = []
    while (message := client.receive()).topic != last:
        found.append((message.topic, message.payload))
    return found


def cluster_with(bed, count, block, **cluster):
    """A cluster whose nodes all vote, and have this bridge."""
    made = Cluster(
        count, directory=bed.directory, store="fjall", at_once=True, cluster=cluster, level="info", mqtt={"bridges": [block]}
    )
    bed.callback(made.kill)
    bed.brokers += made.nodes
    made.await_votes()
    return made


def three_nodes(bed, block, **cluster):
    """The name of the node that runs the bridge, that node, and the two others."""
    made = cluster_with(bed, 3, block, **cluster)
    name = report(made.nodes[0])["node"]
    running = made.nodes[place_of(name)]
    return name, running, [node for node in made.nodes if node is not running]
