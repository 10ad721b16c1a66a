# SPDX-License-Identifier: Apache-2.0
"""What a cluster and a store cost, against one node and the memory store; `scripts/cluster.sh speed` runs it.

Every run has new brokers. The rounds of a row take all binaries and the floor in turn, so that a slow minute hits them all.
"""

import argparse
import contextlib
import functools
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from cluster.figures import running
from harness import V5
from harness.broker import TARGET, SpawnedBroker, binary, cpu_ns
from harness.redis import store_flags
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

    def run(self, *loads: tuple[str, ...]) -> list[dict[str, float]]:
        """Runs these commands of the generator at the same time."""
        started = [bench(self.directory, *words, *(() if self.is_pinned else ("--cpu=none",))) for words in loads]
        for process, _ in started:
            process.wait()
        return [medians(*each)["node"] for each in started]


Load = Callable[[Stage], float]


def messages(stage: Stage, figure: str, *flags: str) -> float:
    """In a cluster the subscribers are at the second node, and the CPU time is that of the first three nodes."""
    first, *others = stage.nodes[:WATCHED_NODES]
    target = first.target + "".join(f",pid={node.pid}" for node in others) + (f",sub:{others[0].port}" if others else "")
    size = (f"--pairs={stage.asked.pairs}", f"--payload={stage.asked.payload}")
    times = (f"--warmup={stage.asked.seconds / 3}", f"--duration={stage.asked.seconds}")
    return stage.run(("p2p", *flags, *size, *times, target))[0][figure]


def message_cpu(qos: int) -> Load:
    def load(stage: Stage) -> float:
        before = [cpu_ns(node.pid) for node in stage.nodes]
        watched_ns = messages(stage, "cpu_ns_per_message", f"--qos={qos}")
        spent = [cpu_ns(node.pid) - ns for node, ns in zip(stage.nodes, before, strict=True)]
        return watched_ns * sum(spent) / sum(spent[:WATCHED_NODES])

    return load


def durable_rate(qos: int) -> Load:
    return lambda stage: messages(stage, "messages_per_s", f"--qos={qos}", "--persistent")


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
    """One node or a cluster, each with one shard."""

    is_cluster: bool = False
    is_durable: bool = False
    is_pinned: bool = True

    @contextlib.contextmanager
    def start(self, program: str, directory: Path, asked: argparse.Namespace) -> Iterator[Stage]:
        store = asked.store if self.is_durable else "memory"
        settings = {"program": program, "shards": 1, "prefix": PINNED if self.is_pinned else ()}
        with contextlib.ExitStack() as stack:
            if self.is_cluster:
                brokers = stack.enter_context(running(directory, asked.nodes, store=store, **settings)).nodes
            else:
                brokers = [SpawnedBroker(arguments=store_flags(store, directory / "store"), level="info", **settings)]
                stack.callback(brokers[0].kill)
            hold_subscriptions(brokers[min(1, len(brokers) - 1)], asked.subscriptions, stack)
            yield Stage([Node(broker.port, broker.process.pid) for broker in brokers], directory, asked, self.is_pinned)


class Floor(NamedTuple):
    """Work that no broker can avoid. `text` has a place for the figure."""

    text: str
    measure: Callable[[Path, argparse.Namespace], float]


def relay(text: str, load: Load) -> Floor:
    def measure(directory: Path, asked: argparse.Namespace) -> float:
        command = [*PINNED, os.environ["CORQTT_BENCH"], "relay", f"--listen={LOOPBACK}:0"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
            try:
                line = process.stderr.readline()
                if not line.startswith("relay at "):
                    raise RuntimeError(f"the relay did not start: {line}")
                return load(Stage([Node(int(line.rpartition(":")[2]), process.pid)], directory, asked))
            finally:
                process.kill()

    return Floor(f"relay {text}", measure)


def bare(asked: argparse.Namespace, *words: str) -> dict[str, float]:
    command = [*PINNED, os.environ["CORQTT_BENCH"], *words, f"--seconds={asked.seconds / 3}"]
    return json.loads(subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=True).stdout)


RELAY = relay("{} ns at QoS 0", message_cpu(0))
QUIC = Floor(
    "QUIC stream {} ns",
    lambda _, asked: bare(asked, "quic-stream", f"--bytes={asked.payload + FRAME_BYTES}")["cpu_ns_per_message"],
)
FSYNC = Floor("fsync {}/s", lambda directory, asked: bare(asked, "fsync", str(directory))["per_s"])


@dataclass(frozen=True)
class Row:
    """The figure of `load` on the first setup, divided by that on the second if there is one."""

    title: str
    load: Load
    unit: str
    setups: tuple[Setup, ...]
    floors: tuple[Floor, ...]
    at_most: float | None = None
    at_least: float | None = None

    @property
    def goal(self) -> str:
        return f"≤ {self.at_most}" if self.at_most else f"≥ {self.at_least}" if self.at_least else ""

    def is_met(self, value: float) -> bool:
        return (self.at_most is None or value <= self.at_most) and (self.at_least is None or value >= self.at_least)


ACROSS = (Setup(is_cluster=True), Setup())
DURABLE_ACROSS = (Setup(is_cluster=True, is_durable=True), Setup(is_durable=True))
# Not pinned, as in scripts/durable.sh: the store has a thread of its own.
DURABLE = (Setup(is_durable=True, is_pinned=False), Setup(is_pinned=False))


def across(qos: int, at_most: float | None = None) -> Row:
    return Row(f"QoS {qos}, CPU: two nodes / one", message_cpu(qos), "ns", ACROSS, (RELAY, QUIC), at_most=at_most)


def durable_across(qos: int, at_least: float | None = None) -> Row:
    title = f"Durable QoS {qos}, rate: two nodes / one"
    return Row(title, durable_rate(qos), "messages/s", DURABLE_ACROSS, (FSYNC, QUIC), at_least=at_least)


def durable(qos: int, at_least: float) -> Row:
    return Row(f"Durable QoS {qos}, rate: disk / memory", durable_rate(qos), "messages/s", DURABLE, (FSYNC,), at_least=at_least)


ROWS = {
    "across-qos0": across(0, at_most=2.2),
    "across-qos1": across(1, at_most=1.8),
    "across-qos2": across(2),
    "durable-across-qos1": durable_across(1, at_least=0.5),
    "durable-across-qos2": durable_across(2),
    "durable-qos1": durable(1, at_least=0.7),
    "durable-qos2": durable(2, at_least=0.15),
    "connect": Row("Clean client, CPU: cluster / one node", connect_cpu, "µs", ACROSS, (relay("{} µs", connect_cpu),), at_most=2),
    "stresser": Row("Stresser, CPU: two nodes / one", stresser_cpu, "ms", ACROSS, (relay("{} ms", stresser_cpu),), at_most=1.8),
    "idle": Row("Memory per idle connection", idle_bytes, "bytes", (Setup(),), (relay("{} bytes", idle_bytes),), at_most=600),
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
            except (AssertionError, RuntimeError, subprocess.CalledProcessError) as error:
                self.failures.append(str(error))
                print(error, file=sys.stderr, flush=True)

    @property
    def median(self) -> float:
        return statistics.median(self.figures)


def measure_row(row: Row, asked: argparse.Namespace) -> tuple[dict[str, list[Runs]], list[Runs]]:
    """The runs of each binary on each setup, and those of each floor."""

    def measure(setup: Setup, program: str, directory: Path) -> float:
        with setup.start(program, directory, asked) as stage:
            return row.load(stage)

    brokers = defaultdict(lambda: [Runs() for _ in row.setups])
    floors = [Runs() for _ in row.floors]
    for _ in range(asked.rounds):
        for name, program in asked.brokers.items():
            for setup, runs in zip(row.setups, brokers[name], strict=True):
                runs.add(functools.partial(measure, setup, program))
        for floor, runs in zip(row.floors, floors, strict=True):
            runs.add(functools.partial(floor.measure, asked=asked))
    return brokers, floors


def broker_cell(row: Row, setups: list[Runs]) -> tuple[str, bool]:
    """The text of a cell, and whether the goal is met. One failed run fails the cell."""
    if any(runs.failures for runs in setups):
        return "FAILED", False
    figures = " / ".join(f"{runs.median:,.0f}" for runs in setups) + f" {row.unit}"
    if len(setups) == 1:
        value, text = setups[0].median, figures
    else:
        value = setups[0].median / setups[1].median
        text = f"{value:.3g} ({figures})"
    return (text, True) if row.is_met(value) else (f"{text}: NO", False)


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
    parser = argparse.ArgumentParser(prog="scripts/cluster.sh speed", description=__doc__.splitlines()[0])
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)} (all)")
    parser.add_argument(
        "--broker",
        action="append",
        type=named_binary,
        metavar="NAME=PATH",
        help="a binary, once for each column; the last one decides the exit status (this tree's)",
    )
    parser.add_argument("--rounds", type=int, default=5, help="runs of each load, interleaved (5)")
    parser.add_argument("--only", choices=("memory", "durable"), help="the rows that keep nothing, or those with a store")
    parser.add_argument("--seconds", type=float, default=3, help="the measured time of a run of messages (3)")
    parser.add_argument("--pairs", type=int, default=50, help="publishers, each with one subscriber (50)")
    parser.add_argument("--payload", type=int, default=64, help="bytes of a payload (64)")
    parser.add_argument("--subscriptions", type=int, default=0, help="further ones, which get no messages (0)")
    parser.add_argument("--nodes", type=int, choices=range(2, 13), default=3, metavar="N", help="of a cluster (3)")
    parser.add_argument("--store", choices=("redb", "fjall"), default="redb", help="the store of the durable rows (redb)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the figures of all runs to this file")
    asked = parser.parse_intermixed_args()
    if unknown := [name for name in asked.rows if name not in ROWS]:
        parser.error(f"there is no row {unknown[0]}; choose from {', '.join(ROWS)}")
    if min(asked.rounds, asked.seconds, asked.pairs, asked.payload) <= 0:
        parser.error("--rounds, --seconds, --pairs and --payload must be above 0")
    asked.brokers = dict(asked.broker or [("corqtt", str(Path(binary()).resolve()))])
    if asked.broker and len(asked.brokers) < len(asked.broker):
        parser.error("each --broker needs a name of its own")
    kinds = {name: "durable" if row.setups[0].is_durable else "memory" for name, row in ROWS.items()}
    asked.rows = [name for name in asked.rows or ROWS if asked.only in (None, kinds[name])]
    if not asked.rows:
        parser.error(f"--only={asked.only} leaves none of these rows")
    return asked


def main() -> None:
    asked = parse_arguments()
    TARGET.mkdir(exist_ok=True)
    columns = ("Row", "Measures", "Goal", *asked.brokers, "Floor")
    print_line(*columns)
    print_line(*("---" for _ in columns))
    holds = True
    record: dict[str, Any] = {}
    for name in asked.rows:
        row = ROWS[name]
        brokers, floors = measure_row(row, asked)
        texts, met = zip(*(broker_cell(row, setups) for setups in brokers.values()), strict=True)
        print_line(f"`{name}`", row.title, row.goal, *texts, floor_cell(row, floors))
        holds &= met[-1] and not any(runs.failures for each in (floors, *brokers.values()) for runs in each)
        record[name] = {"unit": row.unit, "brokers": brokers, "floors": floors}
        if asked.json:
            asked.json.write_text(json.dumps(record, indent=2, default=vars) + "\n")
    sys.exit(not holds)


if __name__ == "__main__":
    main()
