# SPDX-License-Identifier: Apache-2.0
"""The longest silences when one of three nodes fails, beside RabbitMQ and NATS; docs/benchmarks.md has the method."""

import argparse
import collections
import contextlib
import math
import multiprocessing
import queue
import re
import statistics
import subprocess
import sys
import tempfile
import time
import traceback
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from clusters.other_brokers import Nats, OtherCluster, RabbitMq
from harness.broker import TARGET
from harness.faults.failover import FAULTS, ROLES, Silences, fail_over, three_nodes
from harness.faults.nodes import PLACES
from harness.faults.slow_network import SlowNetwork
from harness.figure import Figure

# in seconds: the subscribers of a follower and of the leader, and the publishers
GOALS = {"killed": (3, 4.5, 0.5), "killed under the unit": (1, 2.5, 0.5), "frozen": (3, 4.5, 0.5), "hung disk": (10, 10, 1.5)}
OTHERS: dict[str, type[OtherCluster]] = {"RabbitMQ": RabbitMq, "NATS": Nats}
BROKERS, COMMON_FAULTS = ("corqtt", *OTHERS), ("killed", "frozen")
FAILED = Silences(math.inf, math.inf)


@dataclass(frozen=True)
class Column:
    broker: str
    # between the nodes, in milliseconds
    round_trip: int = 0

    def __str__(self) -> str:
        return f"{self.broker}, {self.round_trip} ms" if self.round_trip else self.broker


@dataclass(frozen=True)
class Trial:
    fault: str
    role: str
    column: Column


type Results = list[tuple[Trial, Silences]]


class Worker(contextlib.ExitStack):
    """Runs one trial at a time. Each has a new cluster, except that RabbitMQ, which starts slowly, is healed."""

    _rabbitmq: RabbitMq | None = None

    def measure(self, trial: Trial) -> Silences:
        if trial.column.broker == "RabbitMQ":
            return self._fail_rabbitmq(trial)
        with contextlib.ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=TARGET)))
            if trial.column.broker == "NATS":
                return self._fail_other(stack.enter_context(Nats.running(directory)), trial)
            seconds = trial.column.round_trip / 1000
            network = stack.enter_context(contextlib.closing(SlowNetwork(len(PLACES), seconds))) if seconds else None
            cluster = stack.enter_context(three_nodes(directory, network=network))
            return fail_over(cluster, ROLES[trial.role](cluster), trial.fault)

    def _fail_rabbitmq(self, trial: Trial) -> Silences:
        cluster, self._rabbitmq = self._rabbitmq, None
        try:
            if cluster:
                cluster.heal()
                cluster.delete_sessions()
            else:
                directory = Path(self.enter_context(tempfile.TemporaryDirectory(dir=TARGET)))
                cluster = self.enter_context(RabbitMq.running(directory))
            silences = self._fail_other(cluster, trial)
        except Exception as error:
            # ends the cluster, which shows its logs
            self.__exit__(type(error), error, error.__traceback__)
            raise
        self._rabbitmq = cluster
        return silences

    @staticmethod
    def _fail_other(cluster: OtherCluster, trial: Trial) -> Silences:
        place = (cluster.leader() + (trial.role == "follower")) % len(PLACES)
        silences = fail_over(cluster, place, trial.fault, version=cluster.version, is_strict=False)
        cluster.nodes[place].kill()
        return silences


def work(trials: queue.Queue[Trial | None]) -> Results:
    """Takes trials until it gets None. The silences of a trial that fails count as endless."""
    results: Results = []
    with Worker() as worker:
        for trial in iter(trials.get, None):
            began = time.monotonic()
            try:
                silences = worker.measure(trial)
                outcome = f"subscribers {silences.subscribers:.2f} s, publisher {silences.publisher:.2f} s"
            except AssertionError, OSError, subprocess.SubprocessError:
                silences, outcome = FAILED, f"FAILED\n{traceback.format_exc()}"
            print(f"{trial.column}, {trial.fault}, {trial.role}, in {time.monotonic() - began:.0f} s: {outcome}", file=sys.stderr)
            results.append((trial, silences))
    return results


def run(trials: list[Trial], parallel: int) -> dict[Trial, list[Silences]]:
    """Each worker is a process, since ports and network namespaces are reserved for a process."""
    runs = collections.defaultdict(list)
    with multiprocessing.Manager() as manager, ProcessPoolExecutor(parallel) as pool:
        queues = [manager.Queue()] * parallel
        # one worker is enough for RabbitMQ, whose starts would otherwise take the CPU from the other trials
        if any(trial.column.broker == "RabbitMQ" for trial in trials):
            queues[0] = manager.Queue()
        for trial in trials:
            queues[0 if trial.column.broker == "RabbitMQ" else -1].put(trial)
        for waiting in queues:
            waiting.put(None)
        for results in pool.map(work, queues):
            for trial, silences in results:
                runs[trial].append(silences)
    return runs


def report(rows: list[tuple[str, str]], columns: list[Column], runs: dict[Trial, list[Silences]]) -> bool:
    """Prints the medians. Returns whether corqtt has passed every trial, and meets its goals without a delay."""
    print("| Fault | Node | Silence of | " + " | ".join(map(str, columns)) + " | Goal |")
    print("|---|---|---|" + "--:|" * (len(columns) + 1))
    figures = []
    for fault, role in rows:
        for who, goal in (("subscribers", GOALS[fault][list(ROLES).index(role)]), ("publisher", GOALS[fault][-1])):
            measured = {column: runs[trial] for column in columns if (trial := Trial(fault, role, column)) in runs}
            medians = {column: statistics.median(getattr(each, who) for each in found) for column, found in measured.items()}
            cells = (f"{medians[column]:.2f} s" if column in medians else "" for column in columns)
            print(f"| {fault} | {role} | {who} | {' | '.join(cells)} | {goal:g} s |")
            if Column("corqtt") in medians:
                figures.append(Figure(f"{fault}, {role}: {who} (s)", medians[Column("corqtt")], "<", goal))
    failed = collections.Counter(trial.column for trial, found in runs.items() for each in found if each == FAILED)
    missed = [figure for figure in figures if not figure.holds]
    for figure in missed:
        print(figure if math.isfinite(figure.value) else f"{figure.what}: no figure")
    for column, count in failed.items():
        print(f"failed trials of {column}: {count}")
    return not missed and all(column.broker in OTHERS for column in failed)


def milliseconds(text: str) -> int:
    if not re.fullmatch(r"[1-9]\d*ms", text):
        raise argparse.ArgumentTypeError(f"{text} is no time such as 50ms")
    return int(text.removesuffix("ms"))


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster failover", description=__doc__.splitlines()[0])
    flag = parser.add_argument
    flag("--runs", type=int, default=5, help="of which the median counts (5)")
    flag("--only", choices=FAULTS, action="append", help="this fault; may be repeated")
    flag("--role", choices=ROLES, action="append", help="only this role of the failing node")
    flag("--broker", choices=BROKERS, action="append", help="only this broker; may be repeated")
    flag("--delay", type=milliseconds, metavar="50ms", help="also corqtt with this round trip between nodes; needs root")
    flag("--parallel", type=int, default=1, metavar="N", help="trials at once (1)")
    asked = parser.parse_args()
    if min(asked.runs, asked.parallel) < 1:
        parser.error("--runs and --parallel must be at least 1")
    columns = [Column(broker) for broker in BROKERS if broker in (asked.broker or BROKERS)]
    columns += [Column("corqtt", asked.delay)] if asked.delay else []
    for column in columns:
        if column.broker in OTHERS:
            OTHERS[column.broker].install()
    rows = [(fault, role) for fault in asked.only or FAULTS for role in asked.role or ROLES]
    trials = [Trial(*row, column) for row in rows for column in columns if column.broker not in OTHERS or row[0] in COMMON_FAULTS]
    sys.exit(not report(rows, columns, run(trials * asked.runs, asked.parallel)))


if __name__ == "__main__":
    main()
