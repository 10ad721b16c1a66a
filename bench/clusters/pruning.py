# SPDX-License-Identifier: Apache-2.0
"""How long three nodes take to prune retained messages and offline sessions, and what a bystander notices.

`scripts/measure.sh cluster pruning` runs it. The times are those of the commands of `corqtt ctl`, with their previews.
"""

import argparse
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from cluster.churn import CLIENTS_AT_ONCE, PAYLOAD, batches, retain_all
from cluster.testbed import await_equal_tables, client, running
from harness import V5
from harness.backup import url
from harness.cluster import Cluster
from harness.ctl import Ctl
from harness.figure import Figure, Figures
from harness.http import Api
from harness.wire import CONNACK, SUBACK, Wire, connect, disconnect, opened, persistent, subscribe

SECONDS_MAX, PUBACK_SECONDS_MAX = 60, 0.5
BYSTANDER_PAUSE_SECONDS = 0.01
DAY = 86_400


def abandon_sessions(cluster: Cluster, count: int) -> None:
    """Each session has a filter of its own, which is a row in the cluster's tables."""
    for place, numbers in batches(cluster.places, count, CLIENTS_AT_ONCE):
        wires = {f"old-{number:08}": Wire(cluster.nodes[place], V5) for number in numbers}
        for name, wire in wires.items():
            wire.send(connect(V5, name, **persistent(V5, DAY)), subscribe(V5, 1, (f"commands/{name}", 1)))
        for wire in wires.values():
            assert wire.expect(CONNACK).reason == 0
            assert wire.expect(SUBACK).codes == [1]
            wire.send(disconnect(V5))
        for wire in wires.values():
            wire.expect_closed()
            wire.close()


def slowest_puback(cluster: Cluster, place: int, is_over: threading.Event) -> float:
    """Publishes on one node to a persistent session on the next, so that each PUBACK waits for a link and a store."""
    topic, slowest = f"bystander/{place}", 0.0
    subscriber, _ = opened(cluster.nodes[place - 1], V5, f"bystander-{place}", **persistent(V5))
    subscriber.subscribe(topic, 1)
    publisher = client(cluster.nodes[place])
    while not is_over.wait(BYSTANDER_PAUSE_SECONDS):
        began = time.monotonic()
        assert publisher.publish(topic, PAYLOAD, qos=1).reason == 0
        slowest = max(slowest, time.monotonic() - began)
        subscriber.expect_message()
    subscriber.close()
    publisher.close()
    return slowest


def measure(cluster: Cluster, what: str, count: int, *words: str) -> Figures:
    await_equal_tables(cluster)
    is_over = threading.Event()
    with ThreadPoolExecutor() as pool:
        bystanders = [pool.submit(slowest_puback, cluster, place, is_over) for place in cluster.places]
        try:
            began = time.monotonic()
            deleted = Ctl(cluster.directory, url(cluster.nodes[0])).json(*words, "--yes")["deleted"]
            seconds = time.monotonic() - began
            # the bystanders stay until the cluster's tables have followed
            await_equal_tables(cluster)
        finally:
            is_over.set()
    yield Figure(f"{what}: deleted", deleted, "=", count)
    yield Figure(f"{what}: seconds", seconds, "<", SECONDS_MAX)
    yield Figure(f"{what}: slowest PUBACK in seconds", max(each.result() for each in bystanders), "<", PUBACK_SECONDS_MAX)


def figures(cluster: Cluster, count: int) -> Figures:
    def left(listing: str) -> int:
        return sum(Api(node).get(f"/api/v1/mqtt/{listing}", search="old")["total"] for node in cluster.nodes)

    retain_all(cluster, "old", count, PAYLOAD)
    yield from measure(cluster, "retained messages", count, "retained", "--prune=old/#")
    yield Figure("retained messages: left on all nodes", left("retained"), "=", 0)
    abandon_sessions(cluster, count)
    yield from measure(cluster, "sessions", count, "sessions", "prune", "--match=old-*")
    yield Figure("sessions: left on all nodes", left("clients"), "=", 0)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster pruning", description=__doc__.splitlines()[0])
    parser.add_argument("--count", type=int, default=100_000, help="retained messages, and as many sessions (100000)")
    parser.add_argument("--store", choices=("fjall", "redb"), default="fjall", help="(fjall)")
    parser.add_argument("--shards", type=int, default=2, help="of each node (2)")
    asked = parser.parse_args()
    holds = True
    with running(store=asked.store, shards=asked.shards) as cluster:
        for figure in figures(cluster, asked.count):
            holds &= figure.holds
            print(figure, flush=True)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
