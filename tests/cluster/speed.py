# SPDX-License-Identifier: Apache-2.0
"""What it costs that publisher and subscriber are at two nodes, and that a client is known to three; `scripts/cluster.sh speed`
runs it.

Beside a broker by itself, interleaved, all of them on CPU 0 and the load on CPU 1.
"""

import argparse
import contextlib
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from cluster.figures import running
from harness.broker import SpawnedBroker
from harness.redis import store_flags
from harness.transport import LOOPBACK

# a message between nodes may cost so many times as much as one within a node, and at least this part of the rate is left
COST_MAX, RATE_MIN = 2.2, 0.7
# clean clients that come and go
CONNECTS_PER_MINUTE = 50_000


def bench(directory, *words):
    """Starts the load; answers its process, and where its figures will be."""
    path = Path(directory, f"{abs(hash(words))}.json")
    command = [os.environ["CORQTT_BENCH"], *words, f"--json={path}"]
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL), path


def medians(process, path):
    if process.wait() != 0:
        raise RuntimeError(f"{' '.join(process.args)} ended with {process.returncode}")
    targets = json.loads(path.read_text())["scenarios"][0]["targets"]
    return {name: target["median"] for name, target in targets.items()}


def targets_of(single, cluster):
    one, other = cluster.nodes[:2]
    return (
        f"--target=one={LOOPBACK}:{single.port},pid={single.process.pid}",
        f"--target=two={LOOPBACK}:{one.port},sub:{other.port},pid={one.process.pid},pid={other.process.pid}",
    )


def messages(directory, single, cluster, rounds):
    targets, holds = targets_of(single, cluster), True
    for qos in (0, 1, 2):
        found = medians(*bench(directory, "p2p", f"--qos={qos}", f"--rounds={rounds}", *targets))
        one_ns, two_ns = (found[name]["cpu_ns_per_message"] for name in ("one", "two"))
        one_rate, two_rate = (found[name]["messages_per_s"] for name in ("one", "two"))
        cost, rate = two_ns / one_ns, two_rate / one_rate
        fits = cost <= COST_MAX and rate >= RATE_MIN
        holds &= fits
        print(
            f"QoS {qos}: {two_ns:.0f} ns of CPU per message across two nodes, {one_ns:.0f} within one: {cost:.2f} times (at most {COST_MAX});"
            f" {two_rate:,.0f} per second, {one_rate:,.0f} within one: {rate:.2f} (at least {RATE_MIN}){'' if fits else ': NO'}",
            flush=True,
        )
    return holds


def durable(directory, single, cluster, rounds):
    """To persistent sessions, whose clients are there."""
    for qos in (1, 2):
        load = ("p2p", "--persistent", f"--qos={qos}", f"--rounds={rounds}")
        found = medians(*bench(directory, *load, *targets_of(single, cluster)))
        one, two = (found[name]["messages_per_s"] for name in ("one", "two"))
        print(f"durable QoS {qos}: {two:,.0f} per second across two nodes, {one:,.0f} within one: {two / one:.2f}", flush=True)


def connects(directory, single, cluster):
    """Each node gets its part, at the same time."""
    costs = []
    for nodes in ([single], cluster.nodes):
        rate = CONNECTS_PER_MINUTE / 60 / len(nodes)
        running = [
            bench(
                directory,
                "connect",
                f"--connect-rate={rate:.0f}",
                f"--connects={rate * 10:.0f}",
                f"--target=node={LOOPBACK}:{node.port},pid={node.process.pid}",
            )
            for node in nodes
        ]
        costs.append(sum(medians(*each)["node"]["cpu_us_per_connect"] for each in running) / len(nodes))
    alone, together = costs
    print(f"{CONNECTS_PER_MINUTE:,} clients per minute: {together:.0f} µs of CPU each over three nodes, {alone:.0f} at one: {together / alone:.1f} times")


@contextlib.contextmanager
def brokers(store):
    """A directory for figures, a broker by itself and a cluster, with one kind of store on one disk."""
    pinned = ("taskset", "-c", "0")
    with running(store=store, prefix=pinned) as cluster, tempfile.TemporaryDirectory() as directory:
        single = SpawnedBroker(arguments=store_flags(store, cluster.directory / "single"), level="info", prefix=pinned)
        try:
            yield directory, single, cluster
        finally:
            single.kill()


def main():
    parser = argparse.ArgumentParser(prog="scripts/cluster.sh speed", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5, help="runs of each load, interleaved (5)")
    parser.add_argument("--only", choices=("memory", "durable"), help="the loads that keep nothing, or those on redb")
    asked = parser.parse_args()
    holds = True
    if asked.only != "durable":
        with brokers("memory") as stage:
            holds = messages(*stage, asked.rounds)
            connects(*stage)
    if asked.only != "memory":
        with brokers("redb") as stage:
            durable(*stage, asked.rounds)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
