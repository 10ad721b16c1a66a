# SPDX-License-Identifier: Apache-2.0
"""Delayed publishing with the default store: the memory of waiting messages, and how late they come on three nodes."""

import argparse
import itertools
import random
import struct
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from features.outputs import print_figures
from harness import V5
from harness.backup import Operator
from harness.broker import DEFAULT_SHARDS, TARGET, SpawnedBroker, cpu_ns, resident_bytes
from harness.cluster import running
from harness.figure import Figure, Figures
from harness.login import bearer
from harness.servers.redis import store_flags
from harness.sessions import admitted
from harness.traffic.delayed import DAY, ROUTE, WAITING, schedule
from harness.wire import PUBACK, Wire, opened, publish

STORE, PAYLOAD_BYTES = "fjall", 100
MEMORY_MIB_MAX, LATE_SECONDS_MAX = 100, 1
# A store frees its write buffers after 10 s without writes, and then compacts its tables.
REST_SECONDS = 30
# The publishers of `lateness` send this often in a second.
TICKS = 50
DUE = struct.Struct("d")


def fill(node: SpawnedBroker, count: int) -> None:
    """Eight publishers, whose delays lie between an hour and 30 days."""
    wires = [opened(node, keep_alive=0)[0] for _ in range(8)]
    for wire, numbers in zip(itertools.cycle(wires), itertools.batched(range(count), 2000, strict=False), strict=False):
        topics = (f"lamp/{number}" for number in numbers)
        schedule(wire, [(random.randrange(3600, 30 * DAY), topic, random.randbytes(PAYLOAD_BYTES)) for topic in topics])
    for wire in wires:
        wire.close()


def memory(asked: argparse.Namespace) -> Figures:
    """one broker, with messages of 100 bytes that wait for up to 30 days"""

    def resident(when: str) -> Figure:
        whole, anonymous, peak = (resident_bytes(broker.process.pid, which) >> 20 for which in ("VmRSS", "RssAnon", "VmHWM"))
        return Figure(f"resident MiB {when} ({anonymous} anonymous, {peak} at the peak)", whole, "<", MEMORY_MIB_MAX)

    with tempfile.TemporaryDirectory(dir=TARGET) as folder:
        operator = Operator(Path(folder))
        limits = {"mqtt": {"limits": {"memory-max": asked.memory_max}}} if asked.memory_max else {}
        settings = {"conf": yaml.safe_dump(operator.settings | limits), "level": "info"}
        settings |= {"arguments": store_flags(STORE, Path(folder, "store").resolve()), "shards": asked.shards or DEFAULT_SHARDS}
        broker = SpawnedBroker(**settings)
        try:
            yield resident("without messages")
            fill(broker, asked.messages)
            yield Figure("waiting messages", broker.metric(WAITING), "=", asked.messages)
            yield Figure("resident MiB at the peak", resident_bytes(broker.process.pid, "VmHWM") >> 20, "<", MEMORY_MIB_MAX)
            time.sleep(REST_SECONDS)
            yield resident("while they wait")
            broker.stop()
            broker = SpawnedBroker(**settings)
            yield Figure("waiting messages after a restart", broker.metric(WAITING), "=", asked.messages)
            yield resident("after a restart")
            api = bearer(broker, operator.token)
            for what, method, query in (("list the first 100", "GET", {}), ("cancel one topic", "DELETE", {"filter": "lamp/7"})):
                began, answer = time.monotonic(), {"resume": None}
                while (answer := api.request(method, ROUTE, **query, **resumption(answer)).expect(200)).get("resume"):
                    pass
                assert answer["complete"], answer
                yield Figure(f"seconds to {what}", time.monotonic() - began)
            yield Figure("waiting messages after that", broker.metric(WAITING), "=", asked.messages - 1)
        finally:
            broker.kill()


def resumption(answer: dict) -> dict:
    return {"resume": answer["resume"]} if answer["resume"] else {}


def send(wire: Wire, nodes: int, per_tick: int, asked: argparse.Namespace) -> None:
    """Each payload has the earliest time at which its message may arrive."""
    began, numbers = time.monotonic(), itertools.count()
    for tick in range(asked.seconds * TICKS):
        time.sleep(max(0, began + tick / TICKS - time.monotonic()))
        now, packets = time.time(), []
        for number in itertools.islice(numbers, per_tick):
            delay = random.randint(1, asked.delay)
            payload = DUE.pack(now + delay).ljust(PAYLOAD_BYTES)
            packets.append(publish(V5, f"$delayed/{delay}/job/{number % nodes}", payload, qos=1, pid=number % 65535 + 1))
        wire.send(*packets)


def await_acks(wire: Wire, count: int) -> None:
    assert all(wire.expect(PUBACK).reason == 0 for _ in range(count)), "a message was refused"


def receive(wire: Wire, count: int) -> list[tuple[float, float]]:
    """When each message was due, and how late it was."""
    dues = (DUE.unpack_from(wire.expect_message().payload)[0] for _ in range(count))
    return [(due, time.time() - due) for due in dues]


def lateness(asked: argparse.Namespace) -> Figures:
    """three nodes with copies, each with a publisher and a persistent subscriber, at QoS 1"""
    with running(store=STORE, shards=asked.shards or DEFAULT_SHARDS) as cluster, ThreadPoolExecutor(9) as pool:
        cluster.await_ready()
        nodes = cluster.nodes
        subscribers = [admitted(node, V5, f"worker-{place}")[0] for place, node in enumerate(nodes)]
        for place, wire in enumerate(subscribers):
            wire.subscribe(f"job/{place}", 1)
        per_tick = -(-asked.rate // (TICKS * len(nodes)))
        count = per_tick * TICKS * asked.seconds
        # each subscriber gets a third of each publisher's messages
        shares = [len(nodes) * len(range(place, count, len(nodes))) for place in range(len(nodes))]
        publishers = [opened(node, keep_alive=0)[0] for node in nodes]
        began, used_ns = time.time(), sum(cpu_ns(node.process.pid) for node in nodes)
        receiving = [pool.submit(receive, wire, share) for wire, share in zip(subscribers, shares, strict=True)]
        work = [pool.submit(send, wire, len(nodes), per_tick, asked) for wire in publishers]
        work += [pool.submit(await_acks, wire, count) for wire in publishers]
        for each in work:
            each.result()
        arrived = [pair for each in receiving for pair in each.result()]
        used_ns = sum(cpu_ns(node.process.pid) for node in nodes) - used_ns
        yield Figure("messages that still wait", sum(node.metric(WAITING) for node in nodes), "=", 0)
    # before and after this, fewer are due
    steady = sorted(late for due, late in arrived if asked.delay <= due - began < asked.seconds)
    yield Figure("due each second", round(len(steady) / (asked.seconds - asked.delay)), ">", asked.rate - 1)
    yield Figure(f"early, of {len(arrived):,}", sum(late < 0 for _, late in arrived), "=", 0)
    yield Figure("seconds late, median", steady[len(steady) // 2])
    yield Figure("seconds late, 99th percentile", steady[len(steady) * 99 // 100], "<", LATE_SECONDS_MAX)
    yield Figure("seconds late, at most", steady[-1])
    yield Figure("µs of the nodes' CPU time for each message", round(used_ns / 1000 / len(arrived)))


def main() -> None:
    scenarios = {"memory": memory, "lateness": lateness}
    description = f"{__doc__} The exit status is 1 if a bound is missed."
    parser = argparse.ArgumentParser(prog="scripts/measure.sh delayed", description=description)
    parser.add_argument("--only", choices=scenarios)
    parser.add_argument("--shards", type=int, help="of each node (the broker's default)")
    parser.add_argument("--messages", type=int, default=1_000_000, help="of memory (1000000)")
    parser.add_argument("--memory-max", help="of memory, such as 256MiB (the broker's default)")
    parser.add_argument("--rate", type=int, default=2000, help="of lateness: the least messages per second (2000)")
    parser.add_argument("--delay", type=int, default=20, help="of lateness: delays are from 1 to so many seconds (20)")
    parser.add_argument("--seconds", type=int, default=60, help="of lateness: how long the publishers send (60)")
    asked, holds = parser.parse_args(), True
    if asked.seconds <= asked.delay:
        parser.error("--seconds must exceed --delay")
    for name, scenario in scenarios.items():
        if asked.only in (None, name):
            print(f"{name}: {scenario.__doc__}", flush=True)
            holds &= print_figures(scenario(asked))
    sys.exit(not holds)


if __name__ == "__main__":
    main()
