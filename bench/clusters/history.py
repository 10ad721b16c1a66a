# SPDX-License-Identifier: Apache-2.0
"""Whether the memory and the disks of three nodes at rest depend on the clients and topics that have come and gone.

`scripts/measure.sh cluster history` runs it. Each scenario has a cluster of its own, and yields figures with their limits.
"""

import argparse
import sys
import time

from harness.broker import resident_bytes
from harness.cluster import Cluster, await_equal_tables, running
from harness.figure import Figure, Figures
from harness.traffic.churn import clear_retained, disk_bytes, request_and_reply, visit

MIB = 1 << 20
GROWTH_MAX = 1.1
CLEARED_MIB_MAX = 100


def at_rest(cluster: Cluster, seconds: float) -> dict[str, float]:
    """The MiB of the largest node after a pause."""
    time.sleep(seconds)
    await_equal_tables(cluster)
    return {
        "memory": max(resident_bytes(node.process.pid) for node in cluster.nodes) / MIB,
        "disk": max(disk_bytes(cluster.directory / str(place)) for place in cluster.places) / MIB,
    }


def churn(cluster: Cluster, asked: argparse.Namespace) -> Figures:
    """Equal rounds of short-lived clients, reply topics and cleared retained topics."""
    rounds = []
    for number in range(1, asked.rounds + 1):
        visit(cluster, f"visitor-{number:03}", asked.clients)
        request_and_reply(cluster, f"replies/{number:03}", asked.topics)
        clear_retained(cluster, f"jobs/{number:03}", asked.topics)
        rounds.append(at_rest(cluster, asked.rest))
        yield from (Figure(f"round {number}: {name} in MiB", size) for name, size in rounds[-1].items())
    half = asked.rounds // 2
    for name, last in rounds[-1].items():
        highest = max(each[name] for each in rounds[:half])
        yield Figure(f"{name} after the last round, over its highest in the first {half}", last / highest, "<", GROWTH_MAX)


def cleared(cluster: Cluster, asked: argparse.Namespace) -> Figures:
    """Retained topics are set, and then all are cleared."""
    clear_retained(cluster, "jobs", asked.cleared)
    found = at_rest(cluster, asked.rest)
    yield Figure("memory in MiB", found["memory"], "<", CLEARED_MIB_MAX)
    yield Figure("disk in MiB", found["disk"])


SCENARIOS = {each.__name__: each for each in (churn, cleared)}


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster history", description=__doc__.splitlines()[0])
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)} (all)")
    parser.add_argument("--rounds", type=int, default=20, help="churn: the last is compared with the first half (20)")
    parser.add_argument("--clients", type=int, default=6_000, help="churn: of a round (6000)")
    parser.add_argument("--topics", type=int, default=20_000, help="churn: reply topics of a round, and retained ones (20000)")
    parser.add_argument("--cleared", type=int, default=400_000, help="cleared: retained topics (400000)")
    parser.add_argument("--rest", type=float, default=25, help="seconds without clients before each measurement (25)")
    parser.add_argument("--store", choices=("fjall", "redb"), default="fjall", help="(fjall)")
    parser.add_argument("--shards", type=int, default=2, help="of each node (2)")
    asked = parser.parse_args()
    if unknown := set(asked.scenarios) - set(SCENARIOS):
        parser.error(f"no such scenario: {', '.join(sorted(unknown))}")
    if asked.rounds < 2:
        parser.error("--rounds must be at least 2")
    holds = True
    for name in asked.scenarios or SCENARIOS:
        print(f"{name}: {SCENARIOS[name].__doc__}", flush=True)
        with running(store=asked.store, shards=asked.shards) as cluster:
            for figure in SCENARIOS[name](cluster, asked):
                holds &= figure.holds
                print(f"  {figure}", flush=True)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
