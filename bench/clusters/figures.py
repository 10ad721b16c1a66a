# SPDX-License-Identifier: Apache-2.0
"""What a healthy cluster of three does in which time; `scripts/measure.sh cluster figures` runs it."""

import argparse
import sys
import time

from harness import V5, Deadline, unique
from harness.cluster import await_equal_tables, client, get, place_of, running
from harness.wire import PUBACK, SUBACK, publish, subscribe

QOS = (0, 1, 2)
FILTERS, CLIENTS, FILTERS_PER_PACKET = 100_000, 100, 100


def crossing(cluster, tries):
    """A subscription at the first node, and behind its SUBACK a message at the third."""
    subscriber, publisher = client(cluster.nodes[0]), client(cluster.nodes[2])
    waits = []
    for qos in QOS:
        arrived = 0
        for number in range(tries):
            topic, payload = unique("t/"), b"%d" % number
            began = time.monotonic()
            subscriber.subscribe(topic, qos)
            waits.append(time.monotonic() - began)
            publisher.publish(topic, payload, qos=qos)
            message = subscriber.expect_message()
            arrived += (message.topic, message.payload, message.qos) == (topic, payload, qos)
        yield f"QoS {qos}: messages behind SUBACK that arrived", arrived, "=", tries, ""
    waits.sort()
    yield "SUBACK p50", 1000 * waits[len(waits) // 2], "<", None, "ms"
    yield "SUBACK p99", 1000 * waits[len(waits) * 99 // 100], "<", 10, "ms"


def subscriptions(cluster):
    """Many filters through one node, known everywhere; then to a node that joins, and to one that starts again."""
    base = unique("f")
    clients = [client(cluster.nodes[0]) for _ in range(CLIENTS)]
    each = FILTERS // CLIENTS
    packets = {
        at: b"".join(
            subscribe(V5, 1 + first, *((f"{base}/{at}/{first + n}", 1) for n in range(FILTERS_PER_PACKET)))
            for first in range(0, each, FILTERS_PER_PACKET)
        )
        for at in range(CLIENTS)
    }
    began = time.monotonic()
    for at, wire in enumerate(clients):
        wire.send(packets[at])
    for wire in clients:
        for _ in range(0, each, FILTERS_PER_PACKET):
            wire.expect(SUBACK)
    took = time.monotonic() - began
    yield f"{FILTERS:,} filters of {CLIENTS} clients, known to all nodes", FILTERS / took, ">", 20_000, "per second"
    publisher = client(cluster.nodes[2])
    for at in range(0, CLIENTS, 10):
        publisher.send(publish(V5, f"{base}/{at}/{at}", b"", qos=1, pid=1))
        assert publisher.expect(PUBACK).reason == 0, "nobody wants it there"
        clients[at].expect_message()
    began = time.monotonic()
    cluster.nodes.append(cluster.spawn(3))
    await_equal_tables(cluster)
    yield "a node that joins then has all", time.monotonic() - began, "<", 5, "s from its start"
    cluster.nodes[1].stop()
    began = time.monotonic()
    cluster.nodes[1] = cluster.spawn(1)
    await_equal_tables(cluster)
    is_snapshot = cluster.nodes[1].metric("corqtt_raft_snapshot_index") > 0
    yield f"and one that starts again{', from its snapshot' * is_snapshot}", time.monotonic() - began, "<", 5, "s from its start"
    for wire in clients:
        wire.close()


def failover(cluster):
    """The leader is killed."""
    name = get(cluster.nodes[0], "/readyz")[1]["leader"]
    place = place_of(name)
    others = [node for at, node in enumerate(cluster.nodes) if at != place]
    clients = [client(node) for node in others]
    cluster.nodes[place].kill()
    began = time.monotonic()
    deadline = Deadline("another leader")
    while (found := get(others[0], "/readyz")[1].get("leader")) in (None, name):
        deadline.left()
    yield "another leader after one was killed", time.monotonic() - began, "<", 2, "s"
    clients[0].subscribe(unique("t/"))
    yield "and a subscription is known everywhere again", time.monotonic() - began, "<", None, "s"
    for wire in clients:
        wire.expect_alive()
    cluster.nodes[place] = cluster.spawn(place)


def main():
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster figures", description=__doc__.splitlines()[0])
    parser.add_argument("--tries", type=int, default=10_000, help="messages behind SUBACK for each QoS (10000)")
    asked = parser.parse_args()
    fits = {"=": lambda found, limit: found == limit, "<": lambda found, limit: found < limit, ">": lambda found, limit: found > limit}
    holds = True
    with running() as cluster:
        for lines in (crossing(cluster, asked.tries), failover(cluster), subscriptions(cluster)):
            for what, found, how, limit, unit in lines:
                is_right = limit is None or fits[how](found, limit)
                holds &= is_right
                wanted = "" if limit is None else f"  ({how} {limit:,}{'' if is_right else ': NO'})"
                print(f"{what}: {found:,.{0 if found >= 100 else 2}f} {unit}{wanted}", flush=True)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
