# SPDX-License-Identifier: Apache-2.0
"""What the benchmarks of Kafka and of webhooks share: a load, and the rates and memory of a queue in the default store."""

import argparse
import base64
import contextlib
import os
import socket
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import yaml

from harness import V311, Deadline
from harness.broker import DEFAULT_SHARDS, SpawnedBroker, binary, cpu_ns, resident_bytes
from harness.cluster import running
from harness.figure import Figure, Figures
from harness.wire import Wire, publish

CLIENTS, WINDOW, PAYLOAD_BYTES = 16, 250, 64
# Of the messages that fill a backlog for the figures of memory.
LARGE_PAYLOAD_BYTES = 1024
PUBACK_BYTES = 4
# Keeps a backlog below 1 GiB.
FILLING_WINDOWS_MAX = 1500
# About what an event of the load takes in a queue.
ENTRY_BYTES = 100
# A queue keeps this part of the earlier release's rates, on one node.
RATIO_MIN = 0.7
# A receiver that returns is tried again within 5 s.
DELIVERY_SECONDS = 120


class Load:
    """Clients that are spread over the nodes, and each publish to a topic of their own. They may subscribe to it with QoS 0."""

    def __init__(self, nodes: Sequence[SpawnedBroker], qos: int, *, subscribes: bool, payload_bytes: int = PAYLOAD_BYTES) -> None:
        self._clients = []
        for number in range(CLIENTS):
            wire, topic = Wire(nodes[number % len(nodes)], V311), f"plant/{number}/temp"
            wire.connect(f"device-{number}")
            if subscribes:
                wire.subscribe(topic)
            wire.socket.settimeout(None)
            # random text, which a store cannot compress
            payloads = [base64.b64encode(os.urandom(payload_bytes))[:payload_bytes] for _ in range(WINDOW)]
            window = b"".join(publish(V311, topic, each, qos=qos, pid=at + 1 if qos else None) for at, each in enumerate(payloads))
            answer_bytes = subscribes * len(publish(V311, topic, payloads[0])) + (PUBACK_BYTES if qos else 0)
            self._clients.append((wire.socket, window, WINDOW * answer_bytes))

    def run(self, windows: int, seconds: float = float("inf")) -> int:
        """Returns the number of messages."""
        done, end = 0, time.monotonic() + seconds
        while done < windows and time.monotonic() < end:
            for link, window, _ in self._clients:
                link.sendall(window)
            for link, _, answer_bytes in self._clients:
                assert len(link.recv(answer_bytes, socket.MSG_WAITALL)) == answer_bytes, "the broker closed a connection"
            done += 1
        return done * CLIENTS * WINDOW

    def close(self) -> None:
        for link, _, _ in self._clients:
            link.close()


class Output(NamedTuple):
    """An output whose receiver is away until `open_receiver`."""

    # The keys of the broker's settings file.
    settings: Mapping[str, object]
    open_receiver: Callable[[], object]
    # The metric that counts events by outcome, its other labels, and the metric of the bytes that wait.
    outcomes: str
    labels: Mapping[str, str]
    waiting_bytes: str
    # The events that the load causes by connecting.
    first_events: int = 0
    # The windows of the load for a receiver that is up. Their time ends when it has all.
    windows_max: int = 250


# Takes the keys of the output's block `buffer`.
NewOutput = Callable[[Mapping[str, object]], contextlib.AbstractContextManager[Output]]


class Rate(NamedTuple):
    per_second: float
    cpu_us: float


class Bed:
    """Running nodes with an output, and their load."""

    def __init__(self, nodes: Sequence[SpawnedBroker], output: Output, load: Load) -> None:
        self.nodes, self.output, self.load = nodes, output, load

    def outcome(self, name: str) -> int:
        return sum(node.metric(self.output.outcomes, **self.output.labels, outcome=name) for node in self.nodes)

    def waiting_bytes(self) -> int:
        return sum(node.metric(self.output.waiting_bytes) for node in self.nodes)

    def await_sent(self, count: int, seconds: float = float("inf")) -> int:
        """Returns how many events were sent, once that is `count` or `seconds` have passed."""
        deadline, end = Deadline(f"the receiver has {count} events", DELIVERY_SECONDS), time.monotonic() + seconds
        while (sent := self.outcome("sent")) < count and time.monotonic() < end:
            deadline.pause()
        return sent

    def timed(self, work: Callable[[], int]) -> Rate:
        """`work` returns its number of events."""

        def used_ns() -> int:
            return sum(cpu_ns(node.process.pid) for node in self.nodes)

        before, began = used_ns(), time.monotonic()
        count = work()
        assert count > 0, "the run is too short to measure; raise --seconds"
        return Rate(count / (time.monotonic() - began), (used_ns() - before) / 1000 / count)


@contextlib.contextmanager
def bed(asked: argparse.Namespace, program: str, output: Output, payload_bytes: int) -> Iterator[Bed]:
    # an empty variable counts as not set
    env = {"CORQTT_STORAGE_WAY": "", "CORQTT_STORAGE_SYNC": asked.sync}
    options = {"program": program, "shards": asked.shards or DEFAULT_SHARDS, "env": env}
    with contextlib.ExitStack() as stack:
        if asked.nodes == 1:
            nodes = [SpawnedBroker(conf=yaml.safe_dump(output.settings), level="info", **options)]
            stack.callback(nodes[0].kill)
        else:
            nodes = stack.enter_context(running(count=asked.nodes, store="fjall", more=output.settings, **options)).nodes
        load = stack.enter_context(contextlib.closing(Load(nodes, qos=1, subscribes=False, payload_bytes=payload_bytes)))
        yield Bed(nodes, output, load)


def one_run(asked: argparse.Namespace, program: str, new_output: NewOutput) -> tuple[dict[str, Rate], int]:
    """The rate of each phase, and the events that were dropped. Dropped events do not count towards a rate."""
    with new_output({}) as output, bed(asked, program, output, PAYLOAD_BYTES) as each:
        output.open_receiver()
        first = each.await_sent(output.first_events + each.load.run(1))

        def keep_up() -> int:
            count = each.load.run(output.windows_max, asked.seconds)
            return each.await_sent(first + count - each.outcome("dropped_full")) - first

        rates, dropped = {"keeping up": each.timed(keep_up)}, each.outcome("dropped_full")
    with new_output({}) as output, bed(asked, program, output, PAYLOAD_BYTES) as each:
        counts = [output.first_events + each.load.run(1)]

        def fill() -> int:
            counts.append(each.load.run(FILLING_WINDOWS_MAX, asked.seconds) - each.outcome("dropped_full"))
            return counts[-1]

        rates["filling"] = each.timed(fill)
        output.open_receiver()
        # the nodes pause between their attempts, so the time begins when each has sent something
        for node in each.nodes:
            Bed([node], output, each.load).await_sent(1)
        first = each.outcome("sent")
        rates["draining"] = each.timed(lambda: each.await_sent(sum(counts), asked.seconds) - first)
        return rates, dropped + each.outcome("dropped_full")


def programs(asked: argparse.Namespace) -> dict[str, str]:
    return {name: program for name, program in (("previous", asked.previous), ("this", binary())) if program}


def synced_rate() -> float:
    """Events per second of a bare loop that appends and syncs what the load has in flight."""
    window, seconds = os.urandom(CLIENTS * WINDOW * ENTRY_BYTES), []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(100):
            began = time.monotonic()
            file.write(window)
            os.fdatasync(file)
            seconds.append(time.monotonic() - began)
    return CLIENTS * WINDOW / statistics.median(seconds)


def queue_rates(asked: argparse.Namespace, label: str, new_output: NewOutput) -> Figures:
    """Medians of events per second. With --previous, the two builds take turns, and the ratio is the median of the pairs."""
    runs = {name: [] for name in programs(asked)}
    for number in range(asked.rounds):
        for name, program in list(programs(asked).items())[:: -1 if number % 2 else 1]:
            runs[name].append(one_run(asked, program, new_output))
    for phase in ("keeping up", "filling", "draining"):
        by_build = {name: [rates[phase] for rates, _ in each] for name, each in runs.items()}
        for name, rates in by_build.items():
            per_second, cpu_us = map(statistics.median, zip(*rates, strict=True))
            yield Figure(f"{label}, {phase}, {name} build: events per second, at {cpu_us:.1f} µs of CPU each", round(per_second))
        if asked.previous:
            ratios = [now.per_second / before.per_second for before, now in zip(*by_build.values(), strict=True)]
            what = f"{label}, {phase}: this build to the previous, from {min(ratios):.2f} to {max(ratios):.2f}"
            yield Figure(what, statistics.median(ratios), ">" if asked.nodes == 1 else None, RATIO_MIN)
    yield Figure(f"{label}, a bare write and sync of each window: events per second", round(synced_rate()))
    for name, each in runs.items():
        yield Figure(f"{label}, {name} build: dropped events", sum(dropped for _, dropped in each), "=" if name == "this" else None)


def queue_memory(asked: argparse.Namespace, label: str, new_output: NewOutput) -> Figures:
    """The resident memory of the largest node, when a tenth of the backlog waits and when all does."""
    for name, program in programs(asked).items():
        with new_output({}) as output, bed(asked, program, output, LARGE_PAYLOAD_BYTES) as each:
            for gigabytes in (asked.gigabytes / 10, asked.gigabytes):
                while each.waiting_bytes() < gigabytes * 1e9:
                    each.load.run(1)
                whole, anonymous = (
                    max(resident_bytes(node.process.pid, which) for node in each.nodes) >> 20 for which in ("VmRSS", "RssAnon")
                )
                yield Figure(f"{label}, {name} build, {gigabytes:g} GB: resident MiB, of which {anonymous} are anonymous", whole)


def add_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--previous", type=os.path.abspath, help="another corqtt, which runs in turns with this one")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1, help="of queue and memory (1)")
    parser.add_argument("--shards", type=int, help="of queue and memory (the broker's default)")
    parser.add_argument("--sync", default="always", help="storage-sync of queue and memory (always)")
    parser.add_argument("--seconds", type=float, default=2, help="of each phase of queue (2)")
    parser.add_argument("--gigabytes", type=float, default=2, help="the backlog of memory, on all nodes together (2)")


def print_figures(figures: Figures) -> bool:
    """Returns whether all hold."""
    holds = True
    for figure in figures:
        holds &= figure.holds
        print(f"  {figure}", flush=True)
    return holds
