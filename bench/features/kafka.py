# SPDX-License-Identifier: Apache-2.0
"""What `scripts/measure.sh kafka` runs: the bridge's cost beside a bare producer, and the rates and memory of its queue."""

import argparse
import contextlib
import functools
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from callgrind import CALLGRIND
from features.outputs import CLIENTS, PAYLOAD_BYTES, WINDOW, Load, Output, add_flags, print_figures, queue_memory, queue_rates
from harness import unique
from harness.broker import SpawnedBroker, cpu_ns
from harness.outputs.kafka_bridge import Bridge, Gate, await_sent, outcome
from harness.servers.kafka import PARTITIONS, Kafka

# A run ends after so many windows of all clients, or after so many seconds of load.
WINDOWS_MAX, SECONDS = 120, 1.5
# About the size of the JSON of one of these publishes.
VALUE_BYTES = 220
# No rule takes a topic of the load, though one shares its first level.
OTHER_RULES = {"topics": ["plant/alarms/#", "factory/+/power"]}
CPU_RATIO_MAX, INSTRUCTIONS_MORE_MAX = 3.0, 0.05


@contextlib.contextmanager
def loaded(bridge: Bridge | None, qos: int, prefix: Sequence[str] = ()) -> Iterator[tuple[SpawnedBroker, Load]]:
    broker = SpawnedBroker(shards=1, runtime="epoll", level="info", prefix=prefix, conf=bridge and bridge.conf())
    try:
        with contextlib.closing(Load([broker], qos, subscribes=True)) as load:
            if bridge:
                await_sent(broker, 2 * CLIENTS)
            yield broker, load
        broker.stop()
    finally:
        broker.kill()


def measure(bridge: Bridge | None) -> tuple[float, float]:
    """Messages per second until Kafka has all, and the broker's CPU nanoseconds for each."""
    with loaded(bridge, qos=1) as (broker, load):
        before, started = cpu_ns(broker.process.pid), time.monotonic()
        count = load.run(WINDOWS_MAX, SECONDS)
        if bridge:
            await_sent(broker, 2 * CLIENTS + count)
            assert outcome(broker, "dropped_full") + outcome(broker, "refused_full") == 0
        return count / (time.monotonic() - started), (cpu_ns(broker.process.pid) - before) / count


def measure_bare(kafka: Kafka, topic: str) -> tuple[float, float]:
    command = [os.environ["CORQTT_BENCH"], "kafka", kafka.address(), topic, f"--bytes={VALUE_BYTES}", "--seconds=1"]
    figures = json.loads(subprocess.check_output(command))
    return figures["per_s"], figures["cpu_ns_per_record"]


def instructions(bridge: Bridge | None, directory: Path) -> float:
    """Per message, in all threads: the difference between a short and a long run."""
    totals, output = [], directory / "callgrind.out"
    for windows in (1, 11):
        with loaded(bridge, qos=0, prefix=[*CALLGRIND, f"--callgrind-out-file={output}"]) as (_, load):
            load.run(windows)
        totals.append(int(re.search(r"^(?:summary|totals): (\d+)", output.read_text(), re.MULTILINE)[1]))
    return (totals[1] - totals[0]) / (10 * CLIENTS * WINDOW)


def report(runs: Mapping[str, Sequence[tuple[float, float]]]) -> bool:
    """Prints the medians; returns whether the bound on CPU time holds."""
    medians = {name: tuple(map(statistics.median, zip(*each, strict=True))) for name, each in runs.items()}
    bare_ns, base_ns = medians["bare rskafka"][1], medians["no bridge"][1]
    print(f"{PAYLOAD_BYTES}-byte payloads, QoS 1, {CLIENTS} clients, 1 shard, {PARTITIONS} partitions, no compression")
    print(f"{'':14}{'records/s':>12}{'CPU ns':>10}{'added ns':>10}{'x bare':>8}")
    for name, (per_s, each_ns) in medians.items():
        added = f"{each_ns - base_ns:10.0f}{(each_ns - base_ns) / bare_ns:8.2f}" if name.startswith("async") else ""
        print(f"{name:14}{per_s:12,.0f}{each_ns:10.0f}{added}")
    return medians["async: true"][1] - base_ns <= CPU_RATIO_MAX * bare_ns


def cost(rounds: int, kafka: Kafka, directory: Path) -> bool:
    """Returns whether the bounds hold."""
    topic = unique("bench")
    kafka.create(topic, PARTITIONS)

    def bridge(**settings: object) -> Bridge:
        return Bridge(directory, kafka.address(), options={"topic": topic}, **settings)

    runs = {"bare rskafka": [], "no bridge": [], "async: true": [], "async: false": []}
    for _ in range(rounds):
        runs["bare rskafka"].append(measure_bare(kafka, topic))
        runs["no bridge"].append(measure(None))
        runs["async: true"].append(measure(bridge(is_async=True)))
        runs["async: false"].append(measure(bridge(is_async=False)))
    is_cheap = report(runs)
    print(f"async: true adds at most {CPU_RATIO_MAX:g} times the bare producer's CPU: {'yes' if is_cheap else 'NO'}")

    without = instructions(None, directory)
    unmatched = instructions(bridge(is_async=True, rules=OTHER_RULES), directory)
    more = unmatched / without - 1
    is_free = more <= INSTRUCTIONS_MORE_MAX
    print(f"instructions per QoS 0 message: {without:.0f} without a bridge, {unmatched:.0f} if no rule takes it ({more:+.1%})")
    print(f"an unmatched publish costs at most {INSTRUCTIONS_MORE_MAX:.0%} more: {'yes' if is_free else 'NO'}")
    return is_cheap and is_free


@contextlib.contextmanager
def gated(kafka: Kafka, directory: Path, topic: str, buffer: Mapping[str, object]) -> Iterator[Output]:
    with contextlib.closing(Gate(kafka)) as gate:
        bridge = Bridge(directory, gate.address, options={"topic": topic})
        bridge.settings["buffer"] = buffer
        yield Output(bridge.keys(), gate.open, "corqtt_bridge_records_total", {}, "corqtt_bridge_buffer_bytes", CLIENTS)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh kafka",
        description=__doc__,
        epilog="Starts a real Kafka on this machine, and needs Java, Maven and kcat. cost uses the memory store, and measures "
        "CPU time per record and the instructions of a publish that no rule takes; it needs strace and valgrind. queue and "
        "memory use the default settings. queue gives the rates while Kafka keeps up, is away, and has returned. The exit "
        "status is 1 if a bound is missed.",
    )
    parser.add_argument("--only", choices=("cost", "queue", "memory"))
    parser.add_argument("--rounds", type=int, default=3, help="interleaved runs of each kind; medians are shown (3)")
    add_flags(parser)
    asked, holds = parser.parse_args(), True
    with contextlib.closing(Kafka()) as kafka, tempfile.TemporaryDirectory(prefix="corqtt-bridge-") as directory:
        topic = unique("bench")
        kafka.create(topic, PARTITIONS)
        # warms Kafka's JVM up
        measure_bare(kafka, topic)
        if asked.only in (None, "cost"):
            holds &= cost(asked.rounds, kafka, Path(directory))
        for name, scenario in (("queue", queue_rates), ("memory", queue_memory)):
            if asked.only in (None, name):
                print(f"{name}:", flush=True)
                holds &= print_figures(scenario(asked, "Kafka", functools.partial(gated, kafka, Path(directory), topic)))
    return 0 if holds else 1


if __name__ == "__main__":
    sys.exit(main())
