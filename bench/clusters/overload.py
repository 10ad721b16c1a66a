# SPDX-License-Identifier: Apache-2.0
"""What overload does to clients that have no part in it; `scripts/measure.sh cluster overload` runs it."""

import argparse
import contextlib
import json
import math
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from clusters.speed import PINNED, bench, medians
from harness.broker import TARGET, SpawnedBroker
from harness.cluster import Cluster, running
from harness.faults.slow_disk import slow_disk
from harness.servers.redis import store_flags
from harness.transport import LOOPBACK

# the load of the hiccup, as a part of what this machine can do
LOAD_PART = 0.7
RECOVERY_SECONDS, CONNACK_SECONDS = 20, 1
# how far above twice its former delay the unrelated pair may stay
SLACK_MS = 10
# how soon PUBACK recovers from a stall of the disk, and the p99 above which a broker is slow without any stall
STALL_RECOVERY_SECONDS, STEADY_P99_MS = 2, 100


def figures_of(*words: str) -> dict[str, Any]:
    """Runs one scenario of the generator, and prints what it found wrong."""
    command = [os.environ["CORQTT_BENCH"], *words]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    if not done.stdout:
        raise RuntimeError(f"{' '.join(command)} ended with {done.returncode}")
    figures = json.loads(done.stdout)
    for failure in figures["failures"]:
        print(f"{words[0]}: {failure}", flush=True)
    return figures


def across(cluster: Cluster) -> str:
    """Publishers at the first node, subscribers at the third."""
    return f"--target=cluster={LOOPBACK}:{cluster.nodes[0].port},sub:{cluster.nodes[2].port}"


def report(line: str, holds: bool) -> bool:
    print(line if holds else f"{line}: NO", flush=True)
    return holds


def after(seconds: float | None) -> str:
    return "never" if seconds is None else f"after {seconds:.1f} s"


def hiccup(asked: argparse.Namespace) -> bool:
    """The nodes share CPU 0 and the generator has CPU 1, so that the maximum is the same in both runs."""
    with running(store=asked.store, prefix=PINNED) as cluster, tempfile.TemporaryDirectory() as directory:
        load = ("--pairs=200", f"--protocol={asked.protocol}", across(cluster))
        rate = asked.rate
        if not rate:
            closed_loop = bench(directory, "p2p", "--persistent", "--qos=1", "--payload=256", "--duration=5", *load)
            most = medians(*closed_loop)["cluster"]["messages_per_s"]
            rate = LOAD_PART * most
            print(f"hiccup: this machine carries {most:,.0f} messages per second", flush=True)
        host, port = cluster.nodes[0].http
        paused = (f"--http={host}:{port}", f"--pause-pid={cluster.nodes[2].process.pid}")
        found = figures_of("hiccup", f"--rate={rate:.0f}", f"--after={RECOVERY_SECONDS}", *paused, *load)
    before_ms, after_ms = found["pair_before_ms"], found["pair_after_ms"]
    return report(
        f"hiccup: {rate:,.0f} messages per second, the subscribers' node paused for 5 s: the outbox has"
        f" {found['outbox_max']:,.0f} at most and is empty {after(found['outbox_empty_s'])} (at most {RECOVERY_SECONDS});"
        f" an unrelated pair's delay is {before_ms:.1f} ms before, {found['pair_max_ms']:,.0f} ms at most,"
        f" back {after(found['pair_back_s'])}, and {after_ms:.1f} ms in the end;"
        f" the publishers are then {found['unsent']:,.0f} messages behind their schedule",
        not found["failures"] and found["outbox_empty_s"] is not None and after_ms <= 2 * before_ms + SLACK_MS,
    )


def burst(asked: argparse.Namespace) -> bool:
    holds = True
    large_packets = {"options": {"capabilities": {"maximum-packet-size": 17 << 20}}}
    for senders, payload, settings in ((100, 900_000, {}), (20, 16 << 20, {"mqtt": large_packets})):
        with running(store=asked.store, shards=asked.shards, **settings) as cluster:
            load = (f"--senders={senders}", f"--payload={payload}", f"--protocol={asked.protocol}")
            found = figures_of("burst", *load, "--cpu=none", across(cluster))
        holds &= report(
            f"burst: {found['arrived']:.0f} of {senders} messages of {payload:,} bytes arrive in {found['burst_s']:.1f} s;"
            f" {found['senders_failed']:.0f} senders and {found['sensors_failed']:.0f} of 50 sensors are disconnected or refused;"
            f" a sensor's message takes {found['sensor_delay_max_ms']:,.0f} ms at most",
            not found["failures"],
        )
    return holds


def broadcast(asked: argparse.Namespace) -> bool:
    with tempfile.TemporaryDirectory(prefix="corqtt-broadcast-", dir="target") as directory:
        store = store_flags(asked.store, Path(directory).resolve() / "store")
        broker = SpawnedBroker(arguments=store, shards=asked.shards, level="info")
        try:
            found = figures_of("broadcast", f"--sessions={asked.sessions}", "--cpu=none", f"--target=node={LOOPBACK}:{broker.port}")
        finally:
            broker.kill()
    return report(
        f"broadcast: 20 messages to {asked.sessions:,} offline sessions are acknowledged in {found['broadcast_s']:.1f} s; meanwhile"
        f" {found['refused']:.0f} of {found['connects']:.0f} unrelated persistent connections are refused, and CONNACK takes"
        f" {found['connack_p50_ms']:,.0f} ms in the median and {found['connack_max_ms']:,.0f} ms at worst"
        f" (at most {CONNACK_SECONDS} s)",
        not found["failures"] and found["connack_max_ms"] <= CONNACK_SECONDS * 1000,
    )


@contextlib.contextmanager
def stallable_broker(store: str) -> Iterator[tuple[str, Path]]:
    """A broker on CPU 0 as the generator's target, and the file that stalls its disk."""
    with tempfile.TemporaryDirectory(prefix="corqtt-stall-", dir=TARGET) as name:
        directory = Path(name)
        broker = SpawnedBroker(
            # the queue of an offline subscriber takes all that a run publishes
            conf="mqtt: {limits: {queue-messages: 0, queue-bytes: 0}}",
            arguments=store_flags(store, directory / "store"),
            env=slow_disk(directory, stall_file=directory / "stall"),
            prefix=PINNED,
            shards=1,
            level="info",
        )
        try:
            yield f"--target=node={LOOPBACK}:{broker.port}", directory / "stall"
        finally:
            broker.kill()


def stall(asked: argparse.Namespace) -> bool:
    load = ("--qos=1", "--away" if asked.offline else "--persistent", f"--protocol={asked.protocol}")
    rate = asked.rate
    if not rate:
        with stallable_broker(asked.store) as (target, file):
            most = medians(*bench(file.parent, "p2p", *load, target))["node"]["messages_per_s"]
        rate = most / 2
        print(f"stall: this machine carries {most:,.0f} messages per second", flush=True)
    holds = True
    for _ in range(asked.runs):
        with stallable_broker(asked.store) as (target, file):
            found = figures_of("disk-stall", *load, f"--rate={rate:.0f}", f"--stall-file={file}", target)
        # null: an interval without any PUBACK
        before_ms, max_ms, after_ms = (found[f"p99_{when}_ms"] or math.inf for when in ("before", "max", "after"))
        is_back = found["back_s"] is not None and found["back_s"] <= STALL_RECOVERY_SECONDS
        holds &= report(
            f"stall: {rate:,.0f} messages per second, the disk stalled for 1 s: PUBACK p99 is {before_ms:,.1f} ms before,"
            f" {max_ms:,.1f} ms at most, back {after(found['back_s'])} (at most {STALL_RECOVERY_SECONDS}),"
            f" and {after_ms:,.1f} ms in the end",
            not found["failures"] and is_back and max(before_ms, after_ms) <= STEADY_P99_MS,
        )
    return holds


def main() -> None:
    scenarios = {scenario.__name__: scenario for scenario in (hiccup, burst, broadcast, stall)}
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster overload", description=__doc__)
    parser.add_argument("--only", choices=scenarios, help="one scenario instead of all")
    parser.add_argument("--store", choices=("redb", "fjall"), default="redb", help="the nodes' store (redb)")
    parser.add_argument("--protocol", choices=("4", "5"), default="4", help="hiccup, burst and stall: MQTT 3.1.1 or 5.0 (4)")
    parser.add_argument("--shards", type=int, default=2, help="burst and broadcast: shards of a node (2)")
    parser.add_argument("--rate", type=float, help="hiccup and stall: messages per second (70 and 50 %% of the measured maximum)")
    parser.add_argument("--runs", type=int, default=10, help="stall: runs, each with a new broker (10)")
    parser.add_argument("--offline", action="store_true", help="stall: the subscribers are offline, so every message is written")
    parser.add_argument("--sessions", type=int, default=100_000, help="broadcast: offline sessions (100,000)")
    asked = parser.parse_args()
    results = [scenario(asked) for name, scenario in scenarios.items() if asked.only in (None, name)]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
