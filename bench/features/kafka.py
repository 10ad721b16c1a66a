# SPDX-License-Identifier: Apache-2.0
"""What `scripts/measure.sh kafka` runs: the bridge's cost beside a broker without a bridge and a bare producer."""

import argparse
import contextlib
import json
import os
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from callgrind import CALLGRIND
from harness import V311, unique
from harness.broker import SpawnedBroker, cpu_ns
from harness.kafka import PARTITIONS, Kafka
from harness.wire import Wire, publish
from kafka.bridge import Bridge, await_sent, outcome

CLIENTS, WINDOW, PAYLOAD = 16, 250, b"x" * 64
# A run ends after so many windows of all clients, or after so many seconds of load.
WINDOWS_MAX, SECONDS = 120, 1.5
# About the size of the JSON of one of these publishes.
VALUE_BYTES = 220
# No rule takes a topic of the load, though one shares its first level.
OTHER_RULES = {"topics": ["plant/alarms/#", "factory/+/power"]}
CPU_RATIO_MAX, INSTRUCTIONS_MORE_MAX = 3.0, 0.05


class Load:
    """Clients that each publish to a topic of their own and subscribe to it with QoS 0."""

    def __init__(self, broker: SpawnedBroker, qos: int) -> None:
        self._clients = []
        for number in range(CLIENTS):
            wire, topic = Wire(broker, V311), f"plant/{number}/temp"
            wire.connect(f"device-{number}")
            wire.subscribe(topic)
            wire.socket.settimeout(None)
            window = b"".join(publish(V311, topic, PAYLOAD, qos=qos, pid=at + 1 if qos else None) for at in range(WINDOW))
            puback_bytes = 4 if qos else 0
            self._clients.append((wire.socket, window, WINDOW * (len(publish(V311, topic, PAYLOAD)) + puback_bytes)))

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


@contextlib.contextmanager
def loaded(bridge: Bridge | None, qos: int, prefix: Sequence[str] = ()) -> Iterator[tuple[SpawnedBroker, Load]]:
    broker = SpawnedBroker(shards=1, runtime="epoll", level="info", prefix=prefix, conf=bridge and bridge.conf())
    try:
        with contextlib.closing(Load(broker, qos)) as load:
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
    print(f"{len(PAYLOAD)}-byte payloads, QoS 1, {CLIENTS} clients, 1 shard, {PARTITIONS} partitions, no compression")
    print(f"{'':14}{'records/s':>12}{'CPU ns':>10}{'added ns':>10}{'x bare':>8}")
    for name, (per_s, each_ns) in medians.items():
        added = f"{each_ns - base_ns:10.0f}{(each_ns - base_ns) / bare_ns:8.2f}" if name.startswith("async") else ""
        print(f"{name:14}{per_s:12,.0f}{each_ns:10.0f}{added}")
    return medians["async: true"][1] - base_ns <= CPU_RATIO_MAX * bare_ns


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh kafka",
        description=__doc__,
        epilog="Starts a real Kafka on this machine. Measures CPU time per record, rates, and the instructions of a publish "
        "that no rule takes. Needs Java, Maven, kcat, strace and valgrind. The exit status is 1 if a bound is missed.",
    )
    parser.add_argument("--rounds", type=int, default=3, help="interleaved runs of each kind; medians are shown")
    rounds = parser.parse_args().rounds
    with contextlib.closing(Kafka()) as kafka, tempfile.TemporaryDirectory(prefix="corqtt-bridge-") as directory:
        topic = unique("bench")
        kafka.create(topic, PARTITIONS)

        def bridge(**settings: object) -> Bridge:
            return Bridge(directory, kafka.address(), options={"topic": topic}, **settings)

        # warms Kafka's JVM up
        measure_bare(kafka, topic)
        runs = {"bare rskafka": [], "no bridge": [], "async: true": [], "async: false": []}
        for _ in range(rounds):
            runs["bare rskafka"].append(measure_bare(kafka, topic))
            runs["no bridge"].append(measure(None))
            runs["async: true"].append(measure(bridge(is_async=True)))
            runs["async: false"].append(measure(bridge(is_async=False)))
        is_cheap = report(runs)
        print(f"async: true adds at most {CPU_RATIO_MAX:g} times the bare producer's CPU: {'yes' if is_cheap else 'NO'}")

        without = instructions(None, Path(directory))
        unmatched = instructions(bridge(is_async=True, rules=OTHER_RULES), Path(directory))
    more = unmatched / without - 1
    is_free = more <= INSTRUCTIONS_MORE_MAX
    print(f"instructions per QoS 0 message: {without:.0f} without a bridge, {unmatched:.0f} if no rule takes it ({more:+.1%})")
    print(f"an unmatched publish costs at most {INSTRUCTIONS_MORE_MAX:.0%} more: {'yes' if is_free else 'NO'}")
    return 0 if is_cheap and is_free else 1


if __name__ == "__main__":
    sys.exit(main())
