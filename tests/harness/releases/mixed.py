# SPDX-License-Identifier: Apache-2.0
"""Clusters whose nodes run two releases. `asked.previous` is the binary of the latest release."""

import argparse
import contextlib

from harness import unique
from harness.broker import binary
from harness.cluster import Cluster, client, running
from harness.figure import Figure, Figures
from harness.releases.upgrade import LEVEL, await_new_level, level_of
from harness.traffic.fleet import SMALL_FLEET, highest, logs, serves, wave


def upgrade(asked: argparse.Namespace) -> Figures:
    """A cluster of the previous release is upgraded a node at a time, and refuses that release if the level rises."""
    with running(program=asked.previous) as cluster:
        names = [unique("c") for _ in range(SMALL_FLEET)]
        wave(cluster, names)
        before, after = highest(cluster, LEVEL), level_of(binary())
        cluster.settings["program"] = binary()
        for place in range(3):
            cluster.nodes[place].stop()
            cluster.bring_back(place)
            cluster.await_ready()
            yield from serves(cluster, f"{place + 1} of 3 upgraded", names, shift=place + 1)
            if place == 2:
                await_new_level(cluster)
            level = highest(cluster, LEVEL)
            yield Figure(f"{place + 1} of 3 upgraded: protocol level", level, "=", after if place == 2 else before)
        if after == before:
            cluster.nodes.append(cluster.spawn(3, program=asked.previous))
            cluster.await_ready()
            yield from serves(cluster, "a node of the previous release has joined", names, shift=1)
            return
        # so that it is up without its cluster
        cluster.cluster["minority-start"] = True
        cluster.nodes.append(cluster.spawn(3, program=asked.previous))
        told = sum(logs(node, "upgrade that node") for node in (cluster.nodes[0], cluster.nodes[3]))
        yield Figure("a node of the previous release is refused: ends that log the next step", told, "=", 2)


def fan_in(cluster: Cluster, publishers: int) -> int:
    """So many clients of the first node send one message each. Returns how many different ones arrive at the last node."""
    topic, subscriber = unique("t/"), client(cluster.nodes[-1])
    subscriber.subscribe(topic, 1)
    arrived = set()
    for number in range(publishers):
        with contextlib.closing(client(cluster.nodes[0])) as publisher:
            publisher.publish(topic, b"%d" % number, qos=1)
        arrived.add(subscriber.expect_message().payload)
    return len(arrived)


def upgrade_and_grow(asked: argparse.Namespace) -> Figures:
    """Twelve nodes of the previous release are upgraded, two of them to 64 shards. A 13th node joins afterwards."""
    with running(count=12, program=asked.previous) as cluster:
        names = [unique("c") for _ in range(SMALL_FLEET)]
        wave(cluster, names)

        def upgrade_node(place: int) -> None:
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=binary(), shards=64 if place < 2 else None)
            cluster.await_ready()

        upgrade_node(0)
        yield from serves(cluster, "a node of 64 shards among 11 of the previous release", names, shift=1)
        yield Figure("messages of 300 of its clients that reach another node", fan_in(cluster, 300), "=", 300)
        for place in range(1, 12):
            upgrade_node(place)
        await_new_level(cluster)
        cluster.nodes.append(cluster.spawn(12, program=binary()))
        yield from serves(cluster, "13 nodes", names, shift=2)
