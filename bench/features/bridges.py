# SPDX-License-Identifier: Apache-2.0
"""The figures of MQTT bridges; `scripts/measure.sh bridges` runs this."""

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from clusters.speed import bench, medians
from harness import V5, V311, VERSION_NAMES, wire
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.testbed import Bed, three_nodes
from harness.bridges.traffic import Traffic
from harness.broker import Broker, resident_bytes
from harness.transport import LOOPBACK

MIB = 1 << 20
STATE = "$SYS/broker/connection/+/state"

# Each figure as text, and whether it is within its bound.
Lines = Iterator[tuple[str, bool]]


def load(bed: Bed, site: Broker, source: Broker, sink: Broker, *flags: str) -> dict[str, float]:
    """The generator's figures, with the CPU time of the broker that has the bridge."""
    target = f"--target=site={LOOPBACK}:{source.port},sub:{sink.port},pid={site.process.pid}"
    return medians(*bench(bed.directory, "p2p", target, *flags))["site"]


def pin(broker: Broker, cpu: int) -> None:
    for thread in Path(f"/proc/{broker.process.pid}/task").iterdir():
        os.sched_setaffinity(int(thread.name), {cpu})


def cpu_ns(directory: Path, kind: str, direction: str, flags: list[str]) -> float:
    with Bed(directory) as bed:
        remote = bed.broker()
        if kind == "corqtt":
            site = bed.site(bridge(remote.bridge_port, rule("#", direction), version=V311))
        else:
            lines = [
                "connection hub",
                f"address {LOOPBACK}:{remote.bridge_port}",
                "remote_clientid corqtt-hub",
                f"topic # {direction} 1",
            ]
            site = bed.broker(kind, lines=lines)
        assert bed.client(remote, STATE).receive().payload == b"1"
        pin(site, 0)
        pin(remote, 1)
        return load(bed, site, *((site, remote) if direction == "out" else (remote, site)), *flags)["cpu_ns_per_message"]


def cpu(bed: Bed, rounds: int) -> Lines:
    for direction, *flags in (("out", "--qos=0"), ("out", "--qos=1"), ("in", "--qos=1"), ("out", "--qos=1", "--window=1")):
        runs = [[cpu_ns(bed.directory, kind, direction, flags) for kind in ("corqtt", "mosquitto")] for _ in range(rounds)]
        ours, theirs = map(statistics.median, zip(*runs, strict=True))
        # the bound is for pipelined load
        yield (
            f"{direction} {' '.join(flags)}: {ours:.0f} ns against {theirs:.0f} ns, {ours / theirs:.2f}",
            ours <= theirs / 5 or "--window=1" in flags,
        )


def distance(bed: Bed, rounds: int) -> Lines:
    for version in (V311, V5):
        remote = bed.broker()
        site = bed.site(bridge(bed.link(remote, round_trip=0.1).port, rule("#"), version=version))
        rate = load(bed, site, site, remote, "--qos=1", f"--rounds={rounds}")["messages_per_s"]
        yield f"{VERSION_NAMES[version]}, 100 ms: {rate:.0f} messages/s", rate >= 8000


def outage(bed: Bed, _rounds: int) -> Lines:
    for size, qos in ((2000, 1), (1_000_000, 2)):
        count, window = 2_000_000_000 // size, max(1, 1_000_000 // size)
        remote = bed.broker(limits={"queue-bytes": "4GiB"})
        link = bed.link(remote)
        link.cut(stays_down=True)
        site = bed.broker(bridges=[bridge(link.port, rule("#", qos=qos))], limits={"memory-max": "256MiB", "queue-bytes": "4GiB"})
        sender = wire.opened(site, keep_alive=0)[0]
        for first in range(0, count, window):
            pids = range(1, window + 1)
            sender.send(*(wire.publish(V5, "a", (b"%d" % (first + pid)).ljust(size), qos=qos, pid=pid) for pid in pids))
            assert all(sender.receive().reason == 0 for _ in pids)
            if qos == 2:
                sender.send(*(wire.ack(wire.PUBREL, pid) for pid in pids))
                assert all(sender.expect(wire.PUBCOMP).reason == 0 for _ in pids)
        receiver = wire.opened(remote, keep_alive=0, **wire.persistent(V5))[0]
        receiver.subscribe("a", 1)
        link.is_up = True
        report(site, seconds=40)
        assert all(int(receiver.expect_message().payload[:10]) == number + 1 for number in range(count))
        peak = resident_bytes(site.process.pid, "VmHWM") / MIB
        yield f"{count} messages of {size} bytes at QoS {qos} arrived in order; peak {peak:.0f} MiB", peak <= 256


def failover(bed: Bed, rounds: int) -> Lines:
    for number in range(rounds):
        (bed.directory / str(number)).mkdir()
        with Bed(bed.directory / str(number)) as own:
            remote = own.broker("mosquitto")
            _, running, others = three_nodes(own, bridge(remote.bridge_port, rule("#", "both", 2)))
            with Traffic((others[0], remote, "up"), (remote, others[1], "down")) as traffic:
                watcher = own.client(remote, STATE)
                began = time.monotonic()
                running.kill()
                assert [message.payload for message in watcher.receive(3)] == [b"1", b"0", b"1"]
                seconds = time.monotonic() - began
                traffic.await_progress()
                traffic.verify()
        yield f"another node is connected after {seconds:.1f} s", seconds <= 15


def main() -> int:
    figures = {each.__name__: each for each in (cpu, distance, outage, failover)}
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh bridges",
        description=__doc__,
        epilog="Measures CPU time per message beside mosquitto's bridge, the rate over a long distance, memory during an outage, "
        "and the time to fail over. Needs mosquitto and 10 GB of disk. The exit status is 1 if a bound is missed.",
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", choices=figures, action="append")
    options = parser.parse_args()
    has_missed = False
    for name in options.only or figures:
        with tempfile.TemporaryDirectory() as directory, Bed(Path(directory)) as bed:
            for text, holds in figures[name](bed, options.rounds):
                print(f"{name}: {text}{'' if holds else ' MISSED'}", flush=True)
                has_missed |= not holds
    return int(has_missed)


if __name__ == "__main__":
    sys.exit(main())
