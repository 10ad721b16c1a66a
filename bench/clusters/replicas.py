# SPDX-License-Identifier: Apache-2.0
"""What three copies of each store cost, and what a slow, full or new copy does to its owner.

`scripts/measure.sh cluster replicas` runs it. The rounds of a comparison take their turns, each on a new cluster.
"""

import argparse
import contextlib
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from backlog.generator import Generator
from backlog.memory import Sampler
from backlog.scenarios import require
from clusters.speed import bench, medians
from clusters.storm import fleet
from harness import V5
from harness.broker import TARGET
from harness.cluster import Cluster, get, place_of, running
from harness.faults.losses import destroy, fill, replace, small_disks
from harness.faults.slow_disk import slow_disk
from harness.figure import Figure, Figures
from harness.sessions import resumed
from harness.traffic.fleet import highest

MEMORY_MAX_MIB = 256
SESSIONS = 2000
STEADY = ("--away", "--pairs=20", "--rate=2000")


def p2p(cluster: Cluster, *words: str) -> dict[str, float]:
    """QoS 1 traffic at the first node."""
    target = f"--target=node={cluster.nodes[0].host}:{cluster.nodes[0].port}"
    return medians(*bench(cluster.directory, "p2p", "--qos=1", "--cpu=none", *words, target))["node"]


def compare(asked: argparse.Namespace, what: str, measure: Callable[[Cluster], float], relation: str, limit: float) -> Figures:
    def once(replicas: int) -> float:
        with running(store=asked.store, cluster={"replicas": replicas}) as cluster:
            return measure(cluster)

    one, three = map(statistics.median, zip(*((once(1), once(3)) for _ in range(asked.rounds)), strict=True))
    yield Figure(f"{what}: {three:,.6g} with three copies, {one:,.6g} with one; ratio", three / one, relation, limit)


def online(asked: argparse.Namespace) -> Figures:
    """Persistent subscribers that keep up."""
    return compare(asked, "messages per second", lambda cluster: p2p(cluster, "--persistent")["messages_per_s"], ">", 0.9)


def offline(asked: argparse.Namespace) -> Figures:
    """Subscribers that are away, so that every message is stored."""
    for payload in (64, 1024):

        def rate(cluster: Cluster, payload: int = payload) -> float:
            return p2p(cluster, "--away", f"--payload={payload}")["messages_per_s"]

        yield from compare(asked, f"messages of {payload} bytes per second", rate, ">", 0.3)


def storm(asked: argparse.Namespace) -> Figures:
    """10,000 persistent clients connect and subscribe at once."""

    def seconds(cluster: Cluster) -> float:
        with fleet(cluster, 10_000) as found:
            assert found["subscribed"] == found["clients"], found
            return found["seconds"]

    return compare(asked, "seconds", seconds, "<", 2)


@contextlib.contextmanager
def with_follower(state: str, store: str) -> Iterator[Cluster]:
    """A cluster whose third node has a healthy, slow or full disk."""
    with small_disks(TARGET, [2] * (state == "full"), store=store) as cluster, tempfile.TemporaryDirectory() as directory:
        if state == "slow":
            cluster.nodes[2].stop()
            cluster.nodes[2] = cluster.spawn(2, env=slow_disk(Path(directory), 50), start_seconds=60)
            cluster.await_copies(seconds=60)
        elif state == "full":
            fill(cluster.directory / "2/store")
        yield cluster


def follower(asked: argparse.Namespace) -> Figures:
    """2,000 stored messages per second, while one follower takes 50 ms more for each sync, or has no room. Needs root."""
    found: dict[str, list[float]] = {"healthy": [], "slow": [], "full": []}
    for _ in range(asked.rounds):
        for state, series in found.items():
            with with_follower(state, asked.store) as cluster:
                series.append(p2p(cluster, *STEADY, "--duration=6")["ack_p99_us"] / 1000)
    healthy = statistics.median(found.pop("healthy"))
    for state, series in found.items():
        p99 = statistics.median(series)
        yield Figure(f"{state}: PUBACK p99 is {p99:.1f} ms, and {healthy:.1f} ms if healthy; ratio", p99 / healthy, "<", 1.5)


def first_message(cluster: Cluster) -> float:
    """Destroys the first node. Returns how long the client of one of its sessions then takes to get a message at the second."""
    cluster.nodes[0].kill()
    began = time.monotonic()
    destroy(cluster, 0)
    # without an acknowledgement, the message stays in the queue
    with contextlib.closing(resumed(cluster.nodes[1], V5, f"backlog-{SESSIONS - 1}")) as wire:
        wire.expect_message(acknowledge=False)
    return time.monotonic() - began


def scrubber(asked: argparse.Namespace) -> Figures:
    """20,000 stored messages per second, with and without a pass of the scrubber over 1 GB in each copy."""
    sizes = ("--sessions=1000", "--messages=1000000", "--payload=1000")
    with running(store=asked.store) as cluster, contextlib.closing(Generator(*sizes)) as generator:
        require(generator.step("subscribe", cluster.nodes[0]))
        require(generator.step("fill", cluster.nodes[0]))
        found: dict[bool, list[float]] = {False: [], True: []}
        for scrubs in (False, True) * asked.rounds:
            get(cluster.nodes[0], "/api/v1/scrub", method="POST" if scrubs else "GET")
            # one compaction multiplies a run's p99, so there are many short runs
            runs = (p2p(cluster, "--away", "--pairs=20", "--rate=20000", "--duration=4") for _ in range(4))
            found[scrubs] += [run["ack_p99_us"] / 1000 for run in runs]
            assert highest(cluster, "corqtt_scrub_running") == scrubs
            while highest(cluster, "corqtt_scrub_running"):
                time.sleep(0.5)
    idle, busy = map(statistics.median, found.values())
    yield Figure(f"PUBACK p99 is {busy:.1f} ms, and {idle:.1f} ms without the scrubber; ratio", busy / idle, "<", 1.2)


def voter(asked: argparse.Namespace) -> Figures:
    """An empty node gets a copy of a large store."""
    limits = {"memory-max": f"{MEMORY_MAX_MIB}MiB", "queued-bytes": 0}
    sizes = (f"--sessions={SESSIONS}", f"--messages={round(asked.gigabytes * 1e6)}", "--payload=1000", "--stall=600")
    with running(store=asked.store, mqtt={"limits": limits}) as cluster, contextlib.closing(Generator(*sizes)) as generator:

        @contextlib.contextmanager
        def phase(name: str, rate_min: float = 0) -> Iterator[list[Figure]]:
            sampler, began, figures = Sampler(), time.monotonic(), []
            yield figures
            figures.append(Figure(f"{name}: seconds", seconds := time.monotonic() - began))
            if rate_min:
                figures.append(Figure(f"{name}: MB/s", 1000 * asked.gigabytes / seconds, ">", rate_min))
            figures.append(Figure(f"{name}: peak RssAnon of any node, MiB", sampler.stop(), "<", MEMORY_MAX_MIB))

        def get_copies() -> None:
            replace(cluster, 2)
            cluster.await_copies(seconds=3600)

        with phase("fill") as figures:
            require(generator.step("subscribe", cluster.nodes[0]))
            require(generator.step("fill", cluster.nodes[0]))
        yield from figures
        term, waits = highest(cluster, "corqtt_raft_term"), []
        destroy(cluster, 2)
        with phase("new voter", 50) as figures, ThreadPoolExecutor() as pool:
            copying = pool.submit(get_copies)
            while not copying.done():
                waits.append(p2p(cluster, *STEADY)["ack_p99_us"] / 1000)
            copying.result()
        yield from figures
        yield Figure("new voter: PUBACK p99 of the median 3 s, ms", statistics.median(waits))
        yield Figure("new voter: PUBACK p99 of the worst 3 s, ms", max(waits))
        yield Figure("new voter: elections", highest(cluster, "corqtt_raft_term") - term, "=")
        if asked.adopt:
            with phase("adoption", 35) as figures:
                figures.append(Figure("adoption: first message of a returning client, seconds", first_message(cluster), "<", 15))
                while not (store := cluster.stores(1)["node1"])["adopted"]:
                    time.sleep(1)
            yield from figures
            with phase("drain, whole and in order") as figures:
                require(generator.step("drain", cluster.nodes[place_of(store["leader"])]))
            yield from figures


def main() -> None:
    scenarios = {each.__name__: each for each in (online, offline, storm, follower, scrubber, voter)}
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster replicas", description=__doc__.splitlines()[0])
    parser.add_argument("--only", nargs="+", choices=scenarios, default=scenarios, help="these scenarios instead of all")
    parser.add_argument("--store", choices=("redb", "fjall"), default="fjall", help="the nodes' store (fjall)")
    parser.add_argument("--rounds", type=int, default=3, help="of each comparison (3)")
    parser.add_argument("--gigabytes", type=float, default=5, help="voter: queued in the store (5)")
    parser.add_argument("--adopt", action="store_true", help="voter: also lose the store's node, and drain its queues")
    asked, holds = parser.parse_args(), True
    for name in asked.only:
        print(f"{name}: {scenarios[name].__doc__}", flush=True)
        for figure in scenarios[name](asked):
            holds &= figure.holds
            print(f"  {figure}", flush=True)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
