# SPDX-License-Identifier: Apache-2.0
"""What the consensus of a cluster does under bulk events, on slow disks and links, when idle, and in a rolling upgrade.

`scripts/measure.sh cluster storm` runs it. Each scenario has a cluster of its own, and yields figures with their limits.
"""

import argparse
import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from harness import V5, Deadline, unique
from harness.broker import TARGET, Broker, SpawnedBroker, cpu_ns, resident_bytes
from harness.cluster import Cluster, await_equal_tables, client, running
from harness.faults.nodes import follower
from harness.faults.slow_disk import slow_disk
from harness.faults.slow_network import SlowNetwork
from harness.figure import Figure, Figures
from harness.releases.mixed import upgrade, upgrade_and_grow
from harness.sessions import admitted, leave
from harness.traffic.fleet import PATIENCE_SECONDS, SMALL_FLEET, await_rest, crosses, highest, logs, serves, wave
from harness.wire import SUBACK, subscribe

MIB = 1 << 20
FILTERS_PER_CLIENT = 1000
# a node that has just started keeps joining all others through gossip
STARTING_SECONDS = 32
IDLE_SECONDS = 15
PRESENCE_ROUNDS = 5


@contextlib.contextmanager
def fleet(brokers: Sequence[Broker], clients: int, *flags: str) -> Iterator[dict]:
    """The figures of one wave of `corqtt-bench storm`. Its clients stay connected until the block ends."""
    nodes = [f"--node={node.host}:{node.port}" for node in brokers]
    command = [os.environ["CORQTT_BENCH"], "storm", "--hold", f"--clients={clients}", *nodes, *flags]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as bench:
        yield json.loads(bench.stdout.readline())


def measured(cluster: Cluster, clients: int, *flags: str) -> dict:
    """One wave, with its elections and entries up to the moment when the log is at rest again."""
    first, term = await_rest(cluster), highest(cluster, "corqtt_raft_term")
    with fleet(cluster.nodes, clients, *flags) as found:
        began = time.monotonic()
        found["entries"] = await_rest(cluster) - first
        found["rest_seconds"] = time.monotonic() - began
    found["elections"] = highest(cluster, "corqtt_raft_term") - term
    return found


def judged(name: str, found: dict, seconds_max: float, *, may_refuse: bool) -> Figures:
    yield Figure(f"{name}: connected and subscribed", found["subscribed"], "=", found["clients"])
    yield Figure(f"{name}: seconds", found["seconds"], "<", seconds_max)
    yield Figure(f"{name}: refusals", found["refusals"], None if may_refuse else "=")
    yield Figure(f"{name}: elections", found["elections"], "=")
    yield Figure(f"{name}: a connected client's PUBACK, p99 in seconds", found["puback_p99_seconds"], "<", 0.5)
    yield Figure(f"{name}: a connected client's PUBACK, longest", found["puback_max_seconds"], "<", 2)
    yield Figure(f"{name}: raft entries", found["entries"])
    yield Figure(f"{name}: seconds more until the log has had a quiet second", found["rest_seconds"], "<", 5)


def moved(cluster: Cluster, clients: int) -> Figures:
    found = measured(cluster, clients, "--shift=1")
    yield from judged("moved", found, 25, may_refuse=True)
    yield Figure("moved: sessions present", found["sessions_present"], "=", clients)


def reconnect(asked: argparse.Namespace) -> Figures:
    """Clean clients, then persistent ones, then those again at other nodes."""
    with running() as cluster:
        clean = measured(cluster, asked.clients, "--name=clean", "--expiry=0")
        yield Figure("clean: seconds", clean["seconds"])
        yield from judged("persistent", measured(cluster, asked.clients), 2 * clean["seconds"], may_refuse=False)
        yield from moved(cluster, asked.clients)


def slow_sync(asked: argparse.Namespace) -> Figures:
    """The persistent waves with a delay in every fsync."""
    with tempfile.TemporaryDirectory() as directory, running(env=slow_disk(Path(directory), asked.sync_ms)) as cluster:
        yield from judged("persistent", measured(cluster, asked.clients), 30, may_refuse=True)
        yield from moved(cluster, asked.clients)


def death(asked: argparse.Namespace) -> Figures:
    """A node with a third of the fleet is killed. Then the sessions of the others expire together."""
    # an adoption would add its own entries
    with running(cluster={"replicas": 1}) as cluster:
        victim = follower(cluster)
        survivor = cluster.nodes[(victim + 1) % 3]
        watcher = client(survivor)
        watcher.subscribe("device/+/status")
        with fleet(cluster.nodes, asked.clients, "--expiry=2"):
            first, term = await_rest(cluster), highest(cluster, "corqtt_raft_term")
            cluster.nodes[victim].kill()
            topics = {watcher.receive(PATIENCE_SECONDS).topic}
            began, owed = time.monotonic(), len(range(victim, asked.clients, 3))
            topics.update(watcher.expect_message().topic for _ in range(owed - 1))
            yield Figure("wills", len(topics), "=", owed)
            yield Figure("seconds from the first to the last", time.monotonic() - began, "<", 5)
            yield Figure("raft entries", (buried := await_rest(cluster)) - first, "<", owed / 10)
        deadline = Deadline("the sessions expire", PATIENCE_SECONDS)
        # the dead node's sessions stay, and so do those of the bench's other clients
        while survivor.metric("corqtt_table_rows", table="clients") > owed + 10:
            deadline.pause()
        expired = asked.clients - owed
        yield Figure(f"raft entries as {expired:,} leave and expire", await_rest(cluster) - buried, "<", expired / 10)
        yield Figure("elections", highest(cluster, "corqtt_raft_term") - term, "=")


@contextlib.contextmanager
def new_brokers(count: int, program: str | None) -> Iterator[Sequence[Broker]]:
    """A single broker or a cluster, with empty fjall stores."""
    if count > 1:
        with running(count=count, store="fjall", program=program) as cluster:
            await_rest(cluster)
            yield cluster.nodes
        return
    with tempfile.TemporaryDirectory(dir=TARGET) as directory:
        broker = SpawnedBroker(level="info", program=program, arguments=(f"--storage-path={directory}",))
        try:
            yield [broker]
        finally:
            broker.kill()


def presence(asked: argparse.Namespace) -> Figures:
    """Clean sessions with retained wills, on one node and on three. With --previous, that release takes turns with this one."""
    programs = [None, asked.previous] if asked.previous else [None]
    for count in (1, 3):
        seconds: dict[str | None, list[float]] = {program: [] for program in programs}
        missing = 0
        for program in programs * PRESENCE_ROUNDS:
            with new_brokers(count, program) as brokers, fleet(brokers, asked.clients, "--expiry=0", "--presence") as found:
                seconds[program].append(found["seconds"])
                missing += asked.clients - found["subscribed"]
        own, *previous = map(statistics.median, seconds.values())
        yield Figure(f"{count} nodes: devices that did not get in", missing, "=")
        yield Figure(f"{count} nodes: median seconds", own)
        for before in previous:
            yield Figure(f"{count} nodes: median seconds of the previous release", before)
            yield Figure(f"{count} nodes: times as long", own / before, "<", 1.25)


def footprint(cluster: Cluster, place: int) -> tuple[float, float]:
    """A node's resident memory and raft folder (MiB)."""
    status = Path(f"/proc/{cluster.nodes[place].process.pid}/status").read_text()
    resident = int(re.search(r"VmRSS:\s+(\d+)", status)[1]) / 1024
    return resident, sum(path.stat().st_size for path in (cluster.directory / str(place) / "raft").iterdir()) / MIB


def restarts(asked: argparse.Namespace) -> Figures:
    """A node with many filters restarts ten times, and announces them all each time."""
    with running() as cluster:
        began = time.monotonic()
        for number in range(asked.filters // FILTERS_PER_CLIENT):
            wire, _ = admitted(cluster.nodes[2], V5, f"holder{number}")
            wire.send(subscribe(V5, 1, *((f"site/{number}/device/{each}/commands", 1) for each in range(FILTERS_PER_CLIENT))))
            wire.expect(SUBACK)
            leave(wire)
        yield Figure(f"seconds to subscribe {asked.filters:,} filters", time.monotonic() - began)
        term, sizes = highest(cluster, "corqtt_raft_term"), []
        for _ in range(10):
            cluster.nodes[2].stop()
            cluster.bring_back(2)
            await_equal_tables(cluster)
            await_rest(cluster)
            sizes.append([max(both) for both in zip(footprint(cluster, 0), footprint(cluster, 1), strict=True)])
        for what, series in zip(("memory", "raft folder"), zip(*sizes, strict=True), strict=True):
            each = " ".join(f"{size:.0f}" for size in series)
            # the log grows and shrinks between snapshots, so single restarts say little
            yield Figure(f"a peer's {what} in MiB ({each}), last five to first five", sum(series[5:]) / sum(series[:5]), "<", 1.25)
        yield Figure("elections", highest(cluster, "corqtt_raft_term") - term)


def slow_link(asked: argparse.Namespace) -> Figures:
    """A cluster is founded and used over slow links, which then get too slow and drop large datagrams. Needs root."""
    with contextlib.closing(SlowNetwork(4, asked.round_trip_ms / 1000)) as network, running(network=network) as cluster:
        cluster.await_ready()
        term, names = highest(cluster, "corqtt_raft_term"), [unique("c") for _ in range(SMALL_FLEET)]
        wave(cluster, names)
        yield from serves(cluster, f"{asked.round_trip_ms} ms", names, shift=1)
        yield Figure("elections", highest(cluster, "corqtt_raft_term") - term, "=")
        network.packet_bytes_max = 1300
        yield Figure("packets of 1,300 bytes at most: a large message crosses", crosses(cluster, bytes(100_000)), "=", 1)
        yield Figure("and the log says so", logs(cluster.nodes[2], "link drops full-size datagrams"), "=", 1)
        network.round_trip = 0.4
        yield Figure("400 ms: the log says so", logs(cluster.nodes[0], "link is too slow for raft"), "=", 1)
        cluster.kill()
        cluster.cluster["raft-timeout"] = "800ms"
        network.round_trip = 0.01
        cluster.bring_back(0, 1, 2)
        network.round_trip = 0.4
        yield from serves(cluster, "400 ms with raft-timeout 800ms", names, shift=1)
        network.round_trip, network.packet_bytes_max = 0.01, 1100
        # so that it is up without its cluster
        cluster.cluster["minority-start"] = True
        cluster.nodes.append(cluster.spawn(3))
        yield Figure("packets too small for QUIC: the log says so", logs(cluster.nodes[3], "its link does not come up"), "=", 1)


def idle(asked: argparse.Namespace) -> Figures:
    """What the nodes of a cluster without clients cost, by the size of the cluster."""
    for count in asked.nodes:
        with running(count=count) as cluster:
            pids = [node.process.pid for node in cluster.nodes]
            time.sleep(STARTING_SECONDS)
            before = [cpu_ns(pid) for pid in pids]
            time.sleep(IDLE_SECONDS)
            used = [(cpu_ns(pid) - began) / IDLE_SECONDS / 1e6 for pid, began in zip(pids, before, strict=True)]
            memory = [resident_bytes(pid, "RssAnon") / MIB for pid in pids]
            yield Figure(f"{count} nodes: CPU of the busiest, ms per second", max(used))
            yield Figure(f"{count} nodes: CPU of the median node, ms per second", statistics.median(used))
            yield Figure(f"{count} nodes: anonymous memory of the median node, MiB", statistics.median(memory))


SCENARIOS: dict[str, Callable[[argparse.Namespace], Figures]] = {
    each.__name__.replace("_", "-"): each
    for each in (reconnect, presence, slow_sync, death, restarts, slow_link, idle, upgrade, upgrade_and_grow)
}
UPGRADES = {"upgrade", "upgrade-and-grow"}


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster storm", description=__doc__.splitlines()[0])
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)} (all)")
    parser.add_argument("--clients", type=int, default=10_000, help="of a storm (10000)")
    parser.add_argument("--sync-ms", type=float, default=10, help="slow-sync: added to every fsync (10)")
    parser.add_argument("--filters", type=int, default=500_000, help="restarts: of the node that restarts (500000)")
    parser.add_argument("--round-trip-ms", type=int, default=150, help="slow-link: between any two nodes (150)")
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 8, 16], help="idle: the sizes of the clusters (3 8 16)")
    parser.add_argument("--previous", type=os.path.abspath, help="a corqtt of the latest release; upgrades are skipped without")
    asked = parser.parse_args()
    if unknown := set(asked.scenarios) - set(SCENARIOS):
        parser.error(f"no such scenario: {', '.join(sorted(unknown))}")
    if UPGRADES.intersection(asked.scenarios) and not asked.previous:
        parser.error("an upgrade needs --previous")
    holds = True
    for name in asked.scenarios or [name for name in SCENARIOS if name not in UPGRADES or asked.previous]:
        print(f"{name}: {SCENARIOS[name].__doc__}", flush=True)
        for figure in SCENARIOS[name](asked):
            holds &= figure.holds
            print(f"  {figure}", flush=True)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
