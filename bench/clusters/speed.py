# SPDX-License-Identifier: Apache-2.0
"""What shards, a cluster and a store cost, against one node and the memory store; `scripts/measure.sh cluster speed` runs it.

Every run has new brokers. The rounds of a row take all binaries and the floor in turn, so that a slow minute hits them all.
"""

import argparse
import contextlib
import functools
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

from callgrind import add_dashboard_user, counting, instructions_of_all
from clusters import pace
from clusters.scaling import CrossingPair, RemotePair, await_rest, connected, retain_states, subscribe_devices
from floors import AGREED, SETTLED, bare
from harness import V5, unique
from harness.broker import DEFAULT_SHARDS, TARGET, SpawnedBroker, binary, cpu_ns, resident_bytes
from harness.cluster import Cluster, await_equal_tables, running
from harness.servers.redis import store_flags
from harness.transport import LOOPBACK
from harness.wire import SUBACK, opened, subscribe

# The generator takes CPU 1.
PINNED = ("taskset", "-c", "0")
CONNECTS_PER_SECOND = 50_000 / 60
# A message on a link has its topic and a header beside the payload.
FRAME_BYTES = 32
# The generator reads the CPU time of so many processes.
WATCHED_NODES = 3
FILTERS_PER_CLIENT = 500
FILTERS_PER_DEVICE = 100
DEVICES_AT_A_TIME = 20
CROSSING_BATCHES = 1000
REMOTE_BATCH = 64
# valgrind puts the process id in the place of %p.
PROFILE = "callgrind.%p.out"
# For `Setup.shards`: as many as --shards says.
MANY = "many"
# The default interval of $SYS, so that one update is counted.
IDLE_SECONDS = 10
# a new cluster places its copies, and watches them closely for 2 s after each change
START_UP_SECONDS = 5
# Two counts of one binary's instructions differ by about this factor, because the batches differ.
COUNT_TOLERANCE = 1.01
COMMANDED_DEVICES = 200
FLEET_PAIRS = 1000
RETAINED_TOPICS = 100_000
LONE_REQUESTS = 60
# Longer than the cluster's pause between two entries, so that each request is alone.
LONE_PAUSE_SECONDS = 0.05


def bench(directory: str | Path, *words: str) -> tuple[subprocess.Popen, Path]:
    """Starts the load; answers its process, and where its figures will be."""
    path = Path(tempfile.mkdtemp(dir=directory), "figures.json")
    command = [os.environ["CORQTT_BENCH"], *words, f"--json={path}"]
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL), path


def medians(process: subprocess.Popen, path: Path) -> dict[str, dict[str, float]]:
    """The generator fails if a message was lost, duplicated or out of order."""
    if process.wait() != 0:
        raise RuntimeError(f"{' '.join(process.args)} ended with {process.returncode}")
    targets = json.loads(path.read_text())["scenarios"][0]["targets"]
    return {name: target["median"] for name, target in targets.items()}


class Node(NamedTuple):
    port: int
    pid: int

    @property
    def target(self) -> str:
        return f"--target=node={LOOPBACK}:{self.port},pid={self.pid}"


@dataclass
class Stage:
    """Running brokers, for one load."""

    nodes: list[Node]
    directory: Path
    asked: argparse.Namespace
    is_pinned: bool = True
    # Empty for the relay.
    brokers: list[SpawnedBroker] = field(default_factory=list)
    cluster: Cluster | None = None
    # Whether the subscribers connect to the second node of a cluster.
    is_across: bool = True

    def count(self, load: Callable[[], object], call: int = 1) -> int:
        """The instructions of all brokers during `load`."""
        return instructions_of_all(load, {node.pid: self.profile(node) for node in self.nodes}, call)

    def profile(self, node: Node) -> Path:
        return self.directory / PROFILE.replace("%p", str(node.pid))

    def run(self, *loads: tuple[str, ...]) -> list[dict[str, float]]:
        """Runs these commands of the generator at the same time."""
        started = [bench(self.directory, *words, *(() if self.is_pinned else ("--cpu=none",))) for words in loads]
        for process, _ in started:
            process.wait()
        return [medians(*each)["node"] for each in started]


Load = Callable[[Stage], float]


def messages(stage: Stage, figure: str, *words: str) -> float:
    """In a cluster the CPU time is that of the first three nodes."""
    first, *others = stage.nodes[:WATCHED_NODES]
    target = first.target + "".join(f",pid={node.pid}" for node in others)
    if others and stage.is_across:
        target += f",sub:{others[0].port}"
    size = (f"--pairs={stage.asked.pairs}", f"--payload={stage.asked.payload}")
    times = (f"--warmup={stage.asked.seconds / 3}", f"--duration={stage.asked.seconds}")
    return stage.run((*words, *size, *times, target))[0][figure]


def message_cpu(qos: int) -> Load:
    def load(stage: Stage) -> float:
        before = [cpu_ns(node.pid) for node in stage.nodes]
        watched_ns = messages(stage, "cpu_ns_per_message", "p2p", f"--qos={qos}")
        spent = [cpu_ns(node.pid) - ns for node, ns in zip(stage.nodes, before, strict=True)]
        return watched_ns * sum(spent) / sum(spent[:WATCHED_NODES])

    return load


def fan_in_cpu(stage: Stage) -> float:
    """The relay has no wildcards, so its subscriber has a filter for each publisher."""
    return messages(stage, "cpu_ns_per_message", "fan-in", f"--filters={'wildcard' if stage.brokers else 'exact'}")


def message_instructions(*words: str) -> Load:
    def load(stage: Stage) -> float:
        times = ("--warmup=0", f"--duration={stage.asked.seconds}", "--stall=60")
        instructions = stage.count(lambda: stage.run((*words, *times, stage.nodes[0].target)))
        return instructions / stage.brokers[0].metric("corqtt_messages_sent_total")

    return load


def crossing_instructions(batch: int) -> Load:
    def load(stage: Stage) -> float:
        with contextlib.ExitStack() as stack:
            pair = CrossingPair(stage.brokers[0], stack)
            return stage.count(lambda: pair.run(CROSSING_BATCHES, batch, stage.asked.payload)) / (CROSSING_BATCHES * batch)

    return load


def remote_instructions(qos: int) -> Load:
    """Gossip and Raft cost by the second, so what the idle nodes take in the same time is subtracted."""

    def load(stage: Stage) -> float:
        with contextlib.ExitStack() as stack:
            pair, spans = RemotePair(*stage.brokers[:2], qos, stack), []

            def run() -> None:
                began = time.monotonic()
                pair.run(CROSSING_BATCHES, REMOTE_BATCH, stage.asked.payload)
                spans.append(time.monotonic() - began)

            time.sleep(START_UP_SECONDS)
            loaded = stage.count(run)
            idle = stage.count(lambda: time.sleep(spans[0]), call=2)
        return (loaded - idle) / (CROSSING_BATCHES * REMOTE_BATCH)

    return load


def per_filter(read: Callable[[int], float], *, at_once: bool = False) -> Load:
    """How much `read` of a process id grows while devices subscribe at the first node. In a cluster, it reads the second."""

    def load(stage: Stage) -> float:
        pid = stage.nodes[1 if stage.cluster else 0].pid
        with connected(stage.brokers[0], stage.asked.devices) as devices:
            before = read(pid)
            subscribe_devices(devices, FILTERS_PER_DEVICE, len(devices) if at_once else DEVICES_AT_A_TIME)
            if stage.cluster:
                await_equal_tables(stage.cluster)
            await_rest(pid)
            return (read(pid) - before) / (len(devices) * FILTERS_PER_DEVICE)

    return load


def subscribe_cpu_beside_retained(stage: Stage) -> float:
    retain_states(stage.brokers[0], stage.asked.devices)
    return per_filter(cpu_ns)(stage)


def wake_ups(pid: int) -> int:
    statuses = (path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status"))
    return sum(int(re.search(r"^voluntary_ctxt_switches:\s+(\d+)", status, re.MULTILINE)[1]) for status in statuses)


def per_idle_second(read: Callable[[int], float]) -> Load:
    def load(stage: Stage) -> float:
        for node in stage.nodes:
            await_rest(node.pid)
        time.sleep(START_UP_SECONDS)
        before = sum(read(node.pid) for node in stage.nodes)
        time.sleep(IDLE_SECONDS)
        return (sum(read(node.pid) for node in stage.nodes) - before) / IDLE_SECONDS

    return load


def empty_kibibytes(stage: Stage) -> float:
    await_rest(stage.nodes[0].pid)
    return resident_bytes(stage.nodes[0].pid, "RssAnon") / 1024


def durable_rate(qos: int) -> Load:
    return lambda stage: messages(stage, "messages_per_s", "p2p", f"--qos={qos}", "--persistent")


def connect_cpu(stage: Stage) -> float:
    """Each node gets its part of the clients."""
    rate = CONNECTS_PER_SECOND / len(stage.nodes)
    load = ("connect", f"--connect-rate={rate:.0f}", f"--connects={rate * 3 * stage.asked.seconds:.0f}")
    return statistics.mean(each["cpu_us_per_connect"] for each in stage.run(*((*load, node.target) for node in stage.nodes)))


def stresser_cpu(stage: Stage) -> float:
    """Two runs at once: at two nodes of a cluster, or both at the single node."""
    before_ns = sum(cpu_ns(node.pid) for node in stage.nodes)
    stage.run(*(("stresser", "--client=paho", node.target) for node in (stage.nodes * 2)[:2]))
    return (sum(cpu_ns(node.pid) for node in stage.nodes) - before_ns) / 1e6


def idle_bytes(stage: Stage) -> float:
    return stage.run(("idle", f"--watch={stage.asked.seconds}", stage.nodes[0].target))[0]["rss_bytes_per_connection"]


@contextlib.contextmanager
def generating(stage: Stage) -> Iterator[pace.Fleet]:
    """This process is the generator, and keeps off the core of pinned brokers."""
    allowed = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {1} if stage.is_pinned else allowed)
    try:
        with pace.fleet(stage.asked.payload) as fleet:
            yield fleet
    finally:
        os.sched_setaffinity(0, allowed)


def command_wait(*, is_online: bool) -> Load:
    def load(stage: Stage) -> float:
        with generating(stage) as fleet:
            topics = [fleet.add_device(stage.brokers[-1], is_online=is_online) for _ in range(COMMANDED_DEVICES)]
            return statistics.median(fleet.send_in_turn(fleet.add_publisher(stage.brokers[0]), topics, stage.asked.seconds)) * 1e6

    return load


def steady(figure: str, *, is_persistent: bool = True, retain: bool = False) -> Load:
    """Pairs at one message a second each. Retained messages have no subscriber. `figure` is p50, p99 or cpu."""

    def load(stage: Stage) -> float:
        with generating(stage) as fleet:
            device = functools.partial(fleet.add_device, stage.brokers[-1], is_persistent=is_persistent)
            pairs = [(fleet.add_publisher(stage.brokers[0]), unique("fleet/") if retain else device()) for _ in range(FLEET_PAIRS)]
            fleet.send_steadily(pairs, 1, retain=retain)
            before_ns = sum(cpu_ns(node.pid) for node in stage.nodes)
            waits = fleet.send_steadily(pairs, stage.asked.seconds, retain=retain)
            spent_ns = sum(cpu_ns(node.pid) for node in stage.nodes) - before_ns
        percentiles = statistics.quantiles(waits, n=100)
        return {"p50": percentiles[49] * 1e6, "p99": percentiles[98] * 1e6, "cpu": spent_ns / len(waits) / 1e3}[figure]

    return load


def retained_rate(stage: Stage) -> float:
    with generating(stage):
        return RETAINED_TOPICS / pace.retain_flat_out(stage.brokers[0], RETAINED_TOPICS, stage.asked.payload)


def retained_bytes(stage: Stage) -> float:
    before = sum(pace.written_bytes(node.pid) for node in stage.nodes)
    retained_rate(stage)
    for node in stage.nodes:
        await_rest(node.pid)
    return (sum(pace.written_bytes(node.pid) for node in stage.nodes) - before) / RETAINED_TOPICS


def lone(request: Callable[[SpawnedBroker], float]) -> Load:
    """The median over all nodes, the leader and its followers."""

    def load(stage: Stage) -> float:
        waits = []
        for number in range(LONE_REQUESTS):
            time.sleep(LONE_PAUSE_SECONDS)
            waits.append(request(stage.brokers[number % len(stage.brokers)]))
        return statistics.median(waits) * 1e6

    return load


def hold_subscriptions(broker: SpawnedBroker, count: int, stack: contextlib.ExitStack) -> None:
    """Idle clients with filters that begin as the load's topics do, and match none of them."""
    for first in range(0, count, FILTERS_PER_CLIENT):
        wire, _ = opened(broker, keep_alive=0)
        stack.callback(wire.close)
        numbers = range(first, min(count, first + FILTERS_PER_CLIENT))
        wire.send(subscribe(V5, 1, *((f"bench/+/other{number}", 0) for number in numbers)))
        assert not any(wire.expect(SUBACK).codes)


@dataclass(frozen=True)
class Setup:
    """One node or a cluster."""

    is_cluster: bool = False
    is_durable: bool = False
    is_pinned: bool = True
    # Under callgrind.
    is_counted: bool = False
    is_across: bool = True
    shards: int | str = 1
    # In the place of --store.
    store: str | None = None

    @contextlib.contextmanager
    def start(self, program: str, directory: Path, asked: argparse.Namespace) -> Iterator[Stage]:
        store = self.store or (asked.store if self.is_durable else "memory")
        prefix = counting(directory / PROFILE) if self.is_counted else PINNED if self.is_pinned else ()
        settings = {"program": program, "shards": asked.shards if self.shards == MANY else self.shards, "prefix": prefix}
        settings["runtime"] = "epoll" if self.is_counted else None
        with contextlib.ExitStack() as stack:
            if self.is_cluster:
                # the harness would update $SYS every second
                settings["mqtt"] = {"options": {"sys-topic-resend-interval": IDLE_SECONDS}}
                if self.is_counted:
                    add_dashboard_user(program, directory / "users.json")
                    settings["more"] = {"dashboard": {"users-file": str(directory / "users.json")}}
                cluster = stack.enter_context(running(directory, asked.nodes, store=store, **settings))
                brokers = cluster.nodes
            else:
                cluster = None
                brokers = [SpawnedBroker(arguments=store_flags(store, directory / "store"), level="info", **settings)]
                stack.callback(brokers[0].kill)
            hold_subscriptions(brokers[min(1, len(brokers) - 1)], asked.subscriptions, stack)
            nodes = [Node(broker.port, broker.process.pid) for broker in brokers]
            yield Stage(nodes, directory, asked, self.is_pinned, brokers, cluster, self.is_across)


class Relay:
    """The bare relay in the place of a broker."""

    @contextlib.contextmanager
    def start(self, _program: str, directory: Path, asked: argparse.Namespace) -> Iterator[Stage]:
        command = [*PINNED, os.environ["CORQTT_BENCH"], "relay", f"--listen={LOOPBACK}:0"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
            try:
                line = process.stderr.readline()
                if not line.startswith("relay at "):
                    raise RuntimeError(f"the relay did not start: {line}")
                yield Stage([Node(int(line.rpartition(":")[2]), process.pid)], directory, asked)
            finally:
                process.kill()


class Floor(NamedTuple):
    """Work that no broker can avoid. `text` has a place for the figure."""

    text: str
    measure: Callable[[Path, argparse.Namespace], float]


def relay(text: str, load: Load) -> Floor:
    def measure(directory: Path, asked: argparse.Namespace) -> float:
        with Relay().start("", directory, asked) as stage:
            return load(stage)

    return Floor(f"relay {text}", measure)


def briefly(asked: argparse.Namespace, *words: object, **flags: object) -> dict[str, float]:
    return bare(*words, prefix=PINNED, seconds=asked.seconds / 3, **flags)


RELAY = relay("{} ns at QoS 0", message_cpu(0))
QUIC = Floor(
    "QUIC stream {} ns",
    lambda _, asked: briefly(asked, "quic-stream", bytes=asked.payload + FRAME_BYTES)["cpu_ns_per_message"],
)
FSYNC = Floor("fsync {}/s", lambda directory, asked: briefly(asked, "fsync", directory)["per_s"])


def hops(figure: str, *paths: str, needed: int | None = None, is_lone: bool = False, name: str = "bare") -> Floor:
    """The system calls of a request that takes these paths; `corqtt-bench hops` has their form."""

    def measure(directory: Path, asked: argparse.Namespace) -> float:
        load = {"rate": 1 / LONE_PAUSE_SECONDS} if is_lone else {"rate": FLEET_PAIRS, "cpu": 1, "prefix": PINNED}
        return bare("hops", directory, *paths, needed=needed or len(paths), seconds=asked.seconds, **load)[figure]

    return Floor(f"{name} {{}} µs", measure)


def hops_three_to_one(figure: str, three: tuple[str, ...], one: str) -> tuple[Floor, Floor]:
    return hops(figure, *three, name="bare three"), hops(figure, one, name="one")


STORED = "s0,d0,s0"
RETAINED = (STORED, *(f"s0,l0,l{peer},s{peer},d{peer},s{peer},l{peer},l0,s0" for peer in (1, 2)))
# The holder's log, and then the log of one follower.
STORED_ACROSS = ("s0,l0,l2,s2,d2,l2,l1,d1,l1,l2,s2,l2,l0,s0",)
# The store's own log, which counts as the path `l0`, and then those of its followers.
REPLICATED = "l0,s0,t0,d0,l0 then l0 l0,l1,d1,l1,l0 l0,l2,d2,l2,l0 then l0,t0,s0"


@dataclass(frozen=True)
class Row:
    """The figure of `load` on the first setup, divided by that on the second if there is one."""

    title: str
    load: Load
    unit: str
    setups: tuple[Setup | Relay, ...]
    floors: tuple[Floor, ...] = ()
    at_most: float | None = None
    at_least: float | None = None
    # The figure must not exceed that of the first binary.
    must_not_rise: bool = False
    # One round is enough: the figure hardly varies, or its load is long.
    is_steady: bool = False
    # The figure must be at most this share of the first binary's.
    share_of_first: float | None = None
    # The load on the second setup, if it is another.
    second_load: Load | None = None

    @property
    def goal(self) -> str:
        if self.must_not_rise:
            return "no rise"
        if self.share_of_first:
            return f"≤ {self.share_of_first:.2g} of the first"
        return f"≤ {self.at_most}" if self.at_most else f"≥ {self.at_least}" if self.at_least else ""

    def is_met(self, value: float, first: float | None) -> bool:
        """`first` is the figure of the first binary, if `value` is another's."""
        if self.must_not_rise or self.share_of_first:
            return first is None or value <= first * (self.share_of_first or COUNT_TOLERANCE)
        return (self.at_most is None or value <= self.at_most) and (self.at_least is None or value >= self.at_least)


ACROSS = (Setup(is_cluster=True), Setup())
DURABLE_ACROSS = (Setup(is_cluster=True, is_durable=True), Setup(is_durable=True))
# Not pinned: the store has a thread of its own.
DURABLE = (Setup(is_durable=True, is_pinned=False), Setup(is_pinned=False))
# The broker's defaults: its number of shards, a store on disk, and no pinning.
DEFAULT = Setup(is_cluster=True, is_durable=True, is_pinned=False, shards=DEFAULT_SHARDS)
MANY_SHARDS = (Setup(is_pinned=False, shards=MANY), Setup(is_pinned=False, shards=2))

# The default store, and in a cluster the default copies.
ONE, THREE = Setup(store="fjall"), Setup(is_cluster=True, store="fjall")
FREE_ONE, FREE_THREE = replace(ONE, is_pinned=False), replace(THREE, is_pinned=False)


def across(qos: int, at_most: float | None = None) -> Row:
    return Row(f"QoS {qos}, CPU: two nodes / one", message_cpu(qos), "ns", ACROSS, (RELAY, QUIC), at_most=at_most)


def durable_across(qos: int, at_least: float | None = None) -> Row:
    title = f"Durable QoS {qos}, rate: two nodes / one"
    return Row(title, durable_rate(qos), "messages/s", DURABLE_ACROSS, (FSYNC, QUIC), at_least=at_least)


def durable(qos: int, at_least: float) -> Row:
    return Row(f"Durable QoS {qos}, rate: disk / memory", durable_rate(qos), "messages/s", DURABLE, (FSYNC,), at_least=at_least)


def default_across(qos: int, at_most: float) -> Row:
    title = f"QoS {qos}, CPU with default settings: another node / the same"
    return Row(title, message_cpu(qos), "ns", (DEFAULT, replace(DEFAULT, is_across=False)), at_most=at_most)


def filter_memory(where: str, setup: Setup, at_most: float, *, at_once: bool = False) -> Row:
    load = per_filter(resident_bytes, at_once=at_once)
    return Row(f"Memory per filter, {where}", load, "bytes", (setup,), at_most=at_most, is_steady=True)


def subscription_cpu(what: str, load: Load) -> Row:
    return Row(f"{what}, CPU: N shards / 2", load, "ns", MANY_SHARDS, at_most=3, is_steady=True)


def crossing(batch: int) -> Row:
    title = f"Crossing shards in batches of {batch}: N shards / 2"
    setups = tuple(replace(setup, is_counted=True) for setup in MANY_SHARDS)
    return Row(title, crossing_instructions(batch), "instructions", setups, at_most=1.2, is_steady=True)


def empty(what: str, load: Load, unit: str) -> Row:
    return Row(f"No clients, {what}: N shards / 2", load, unit, MANY_SHARDS, is_steady=True)


def one_shard(title: str, *words: str) -> Row:
    load, setups = message_instructions(*words), (Setup(is_counted=True),)
    return Row(f"One shard, {title}", load, "instructions", setups, must_not_rise=True, is_steady=True)


def across_instructions(qos: int) -> Row:
    """It has rounds and no bound, because the count depends on how the threads of the nodes interleave."""
    setups = (Setup(is_cluster=True, is_counted=True),)
    return Row(f"To another node, QoS {qos}, all nodes", remote_instructions(qos), "instructions", setups)


def commands(where: str, setup: Setup) -> Row:
    title, offline = f"Commands one by one {where}, PUBACK: distant / offline devices", command_wait(is_online=False)
    return Row(title, command_wait(is_online=True), "µs", (setup, setup), at_most=1.5, second_load=offline)


def three_to_one(title: str, load: Load, unit: str, floors: tuple[Floor, ...] = (), **goal: float) -> Row:
    return Row(f"{title}: three nodes / one", load, unit, (THREE, ONE), floors, **goal)


def idle_cluster(what: str, read: Callable[[int], float], unit: str, at_most: float) -> Row:
    return Row(f"Three idle nodes, {what}", per_idle_second(read), unit, (FREE_THREE,), at_most=at_most, is_steady=True)


def lone_request(what: str, request: Callable[[SpawnedBroker], float], then: str = "l0,s0") -> Row:
    """`then` is the way that the request takes after its entry."""
    floor = hops("p50_us", *f"{AGREED} then {then}".split(), needed=2, is_lone=True)
    return Row(f"One at a time in a cluster: {what}", lone(request), "µs", (FREE_THREE,), (floor,), share_of_first=1 / 2)


PACE_ROWS = {
    "commands": commands("on one node", FREE_ONE),
    "commands-across": commands("to another node", FREE_THREE),
    "fleet-p50": Row("Distant devices, PUBACK p50", steady("p50"), "µs", (ONE,)),
    "fleet-p99": Row("Distant devices, PUBACK p99", steady("p99"), "µs", (ONE,), share_of_first=1 / 6),
    "fleet-clean": three_to_one("Clean devices, CPU", steady("cpu", is_persistent=False), "µs", at_most=3),
    "fleet-persistent": three_to_one(
        "Distant devices, CPU", steady("cpu"), "µs", hops_three_to_one("cpu_us", STORED_ACROSS, STORED), at_most=3.5
    ),
    "fleet-retained": three_to_one(
        "Retained messages, CPU", steady("cpu", retain=True), "µs", hops_three_to_one("cpu_us", RETAINED, STORED), at_most=3
    ),
    "fleet-retained-p50": three_to_one(
        "Retained messages, PUBACK p50", steady("p50", retain=True), "µs", hops_three_to_one("p50_us", RETAINED, STORED), at_most=5
    ),
    "retained-rate": three_to_one("Retained flat out, rate", retained_rate, "messages/s", at_least=0.25),
    "retained-bytes": three_to_one("Retained flat out, written", retained_bytes, "bytes", at_most=4),
    "idle-wake-ups": idle_cluster("wake-ups", wake_ups, "per second", 200),
    "idle-cpu": idle_cluster("CPU", lambda pid: cpu_ns(pid) / 1e6, "ms per second", 30),
    "lone-subscribe": lone_request("SUBSCRIBE", pace.time_subscribe, SETTLED),
    "lone-will": lone_request("CONNECT with a will", pace.time_connect_with_will),
    "lone-session": lone_request("new persistent session", pace.time_new_session, REPLICATED),
}
SCALING_ROWS = {
    "filters": filter_memory(f"N shards, {DEVICES_AT_A_TIME} clients at a time", MANY_SHARDS[0], 1000),
    "filters-at-once": filter_memory("N shards, all clients at once", MANY_SHARDS[0], 1200, at_once=True),
    "subscribe": subscription_cpu("Subscription", per_filter(cpu_ns)),
    "filters-on-peer": filter_memory("on a peer with 16 shards", Setup(is_cluster=True, is_pinned=False, shards=16), 600),
    "crossing": crossing(64),
    "crossing-unbatched": crossing(1),
    "across-qos0": across(0, at_most=2),
    "across-qos1": across(1, at_most=1.8),
    "default-qos0": default_across(0, at_most=2.5),
    "default-qos1": default_across(1, at_most=1.8),
    "relay-p2p": Row("Point to point, CPU: one shard / relay", message_cpu(0), "ns", (Setup(), Relay()), at_most=1.5),
    "relay-fan-in": Row("Fan-in, CPU: one shard / relay", fan_in_cpu, "ns", (Setup(), Relay()), at_most=2),
    "instructions-qos0": one_shard("point to point, QoS 0", "p2p", "--qos=0"),
    "instructions-qos1": one_shard("point to point, QoS 1", "p2p", "--qos=1"),
    "instructions-fan-in": one_shard("fan-in, QoS 0", "fan-in"),
}
ROWS = {
    **SCALING_ROWS,
    "subscribe-retained": subscription_cpu("Subscription beside retained messages", subscribe_cpu_beside_retained),
    "empty-memory": empty("memory", empty_kibibytes, "KiB"),
    "empty-wake-ups": empty("wake-ups", per_idle_second(wake_ups), "per second"),
    "empty-cpu": empty("CPU", per_idle_second(lambda pid: cpu_ns(pid) / 1000), "µs per second"),
    "across-qos2": across(2),
    "instructions-across-qos0": across_instructions(0),
    "instructions-across-qos1": across_instructions(1),
    "durable-across-qos1": durable_across(1, at_least=0.5),
    "durable-across-qos2": durable_across(2),
    "durable-qos1": durable(1, at_least=0.7),
    "durable-qos2": durable(2, at_least=0.25),
    "connect": Row("Clean client, CPU: cluster / one node", connect_cpu, "µs", ACROSS, (relay("{} µs", connect_cpu),), at_most=2),
    "stresser": Row("Stresser, CPU: two nodes / one", stresser_cpu, "ms", ACROSS, (relay("{} ms", stresser_cpu),), at_most=1.8),
    "idle": Row("Memory per idle connection", idle_bytes, "bytes", (Setup(),), (relay("{} bytes", idle_bytes),), at_most=630),
    **PACE_ROWS,
}
GROUPS = {
    "scaling": [*SCALING_ROWS],
    "memory": [name for name in ROWS if not name.startswith("durable") and name not in PACE_ROWS],
    "durable": [name for name in ROWS if name.startswith("durable")],
    "pace": [*PACE_ROWS],
}


@dataclass
class Runs:
    """The runs of one binary on one setup, or of one floor."""

    figures: list[float] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def add(self, measure: Callable[[Path], float]) -> None:
        # On the disk of this tree: a directory for temporary files may be in memory.
        with tempfile.TemporaryDirectory(prefix="corqtt-speed-", dir=TARGET) as directory:
            try:
                self.figures.append(measure(Path(directory)))
            except (AssertionError, OSError, RuntimeError, subprocess.CalledProcessError) as error:
                self.failures.append(str(error))
                print(error, file=sys.stderr, flush=True)

    @property
    def median(self) -> float:
        return statistics.median(self.figures)


def measure_row(row_name: str, asked: argparse.Namespace) -> tuple[dict[str, list[Runs]], list[Runs]]:
    """The runs of each binary on each setup, and those of each floor."""
    row = ROWS[row_name]
    loads = (row.load, row.second_load or row.load)

    def measure(setup: Setup | Relay, load: Load, name: str, directory: Path) -> float:
        with setup.start(asked.brokers[name], directory, asked) as stage:
            figure = load(stage)
        for number, node in enumerate(stage.nodes, 1):
            if asked.profiles and (profile := Path(f"{stage.profile(node)}.1")).exists():
                part = f"node{number}" if stage.cluster else setup.shards
                shutil.copy(profile, asked.profiles / f"{row_name}.{name}.{part}")
        return figure

    brokers = defaultdict(lambda: [Runs() for _ in row.setups])
    floors = [Runs() for _ in row.floors]
    for _ in range(1 if row.is_steady else asked.rounds):
        for name in asked.brokers:
            for setup, load, runs in zip(row.setups, loads, brokers[name], strict=False):
                runs.add(functools.partial(measure, setup, load, name))
        for floor, runs in zip(row.floors, floors, strict=True):
            runs.add(functools.partial(floor.measure, asked=asked))
    return brokers, floors


def broker_cell(row: Row, setups: list[Runs], first: Runs) -> tuple[str, bool]:
    """The text of a cell, and whether the goal is met. One failed run fails the cell. `first` has the first binary's runs."""
    if any(runs.failures for runs in setups):
        return "FAILED", False
    figures = " / ".join(f"{runs.median:,.0f}" for runs in setups) + f" {row.unit}"
    if len(setups) == 1:
        value, text = setups[0].median, figures
    else:
        value = setups[0].median / setups[1].median
        text = f"{value:.3g} ({figures})"
    compared = first.median if first.figures and first is not setups[0] else None
    return (text, True) if row.is_met(value, compared) else (f"{text}: NO", False)


def floor_cell(row: Row, floors: list[Runs]) -> str:
    figures = ("FAILED" if runs.failures else f"{runs.median:,.0f}" for runs in floors)
    return ", ".join(floor.text.format(figure) for floor, figure in zip(row.floors, figures, strict=True))


def print_line(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def named_binary(text: str) -> tuple[str, str]:
    name, _, path = text.partition("=")
    if not (name and Path(path).is_file() and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not NAME=PATH with the path of a corqtt binary")
    return name, str(Path(path).resolve())


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster speed", description=__doc__.splitlines()[0])
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)} (all)")
    parser.add_argument(
        "--broker",
        action="append",
        type=named_binary,
        metavar="NAME=PATH",
        help="a binary, once for each column; the last one decides the exit status (this tree's)",
    )
    parser.add_argument("--rounds", type=int, default=5, help="runs of each load, interleaved; one for steady rows (5)")
    parser.add_argument(
        "--only",
        choices=GROUPS,
        help=f"scaling: the rows up to {GROUPS['scaling'][-1]}; memory: those that store nothing; "
        "durable: those named so; pace: a fleet's pace",
    )
    parser.add_argument("--seconds", type=float, default=3, help="the measured time of a run of messages (3)")
    parser.add_argument("--pairs", type=int, default=50, help="publishers, each with one subscriber (50)")
    parser.add_argument("--payload", type=int, default=64, help="bytes of a payload (64)")
    parser.add_argument("--subscriptions", type=int, default=0, help="further ones, which get no messages (0)")
    parser.add_argument("--devices", type=int, default=3000, help=f"clients with {FILTERS_PER_DEVICE} filters each (3000)")
    parser.add_argument("--shards", type=int, choices=range(2, 65), default=32, metavar="N", help="of the rows with many (32)")
    parser.add_argument("--nodes", type=int, choices=range(2, 33), default=3, metavar="N", help="of a cluster (3)")
    parser.add_argument("--store", choices=("redb", "fjall"), default="redb", help="the store of the durable rows (redb)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the figures of all runs to this file")
    parser.add_argument("--profiles", type=Path, metavar="DIR", help="keep callgrind's profiles here, as ROW.NAME.SHARDS|NODE")
    asked = parser.parse_intermixed_args()
    if unknown := [name for name in asked.rows if name not in ROWS]:
        parser.error(f"there is no row {unknown[0]}; choose from {', '.join(ROWS)}")
    if min(asked.rounds, asked.seconds, asked.pairs, asked.payload, asked.devices) <= 0:
        parser.error("--rounds, --seconds, --pairs, --payload and --devices must be above 0")
    asked.brokers = dict(asked.broker or [("corqtt", str(Path(binary()).resolve()))])
    if asked.broker and len(asked.brokers) < len(asked.broker):
        parser.error("each --broker needs a name of its own")
    asked.rows = [name for name in asked.rows or ROWS if name in GROUPS.get(asked.only, ROWS)]
    if not asked.rows:
        parser.error(f"--only={asked.only} leaves none of these rows")
    return asked


def main() -> None:
    asked = parse_arguments()
    TARGET.mkdir(exist_ok=True)
    if asked.profiles:
        asked.profiles.mkdir(parents=True, exist_ok=True)
    columns = ("Row", "Measures", "Goal", *asked.brokers, "Floor")
    print_line(*columns)
    print_line(*("---" for _ in columns))
    holds = True
    record: dict[str, Any] = {}
    for name in asked.rows:
        row = ROWS[name]
        brokers, floors = measure_row(name, asked)
        first = next(iter(brokers.values()))[0]
        texts, met = zip(*(broker_cell(row, setups, first) for setups in brokers.values()), strict=True)
        print_line(f"`{name}`", row.title.replace("N shards", f"{asked.shards} shards"), row.goal, *texts, floor_cell(row, floors))
        holds &= met[-1] and not any(runs.failures for each in (floors, *brokers.values()) for runs in each)
        record[name] = {"unit": row.unit, "brokers": brokers, "floors": floors}
        if asked.json:
            asked.json.write_text(json.dumps(record, indent=2, default=vars) + "\n")
    sys.exit(not holds)


if __name__ == "__main__":
    main()
