# SPDX-License-Identifier: Apache-2.0
"""A fleet of offline devices on one broker and on three nodes: memory, restarts, a command to all, a backup, an adoption.

Each device has a persistent session, a filter of its own, one that all share, and a retained state. Each broker has one
shard and fjall. `scripts/measure.sh cluster fleet` runs it.
"""

import argparse
import contextlib
import functools
import itertools
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clusters import devices
from clusters.sizing import print_table
from harness import V311, Deadline
from harness.backup import Operator
from harness.broker import TARGET, SpawnedBroker, binary, cpu_ns, resident_bytes
from harness.cluster import Cluster, await_equal_tables, client, running
from harness.http import MQTT
from harness.login import bearer
from harness.servers.redis import store_flags
from harness.wire import opened

STORE, FIRST_MESSAGES = "fjall", 300
NO_SUBSCRIBERS = 0x10
ADOPTS, ADOPTED = "adopts the sessions of a dead", "all sessions of a dead node are adopted"
# What each run yields: the name of a figure, and its value with the unit.
Figures = Iterator[tuple[str, str]]


def timed(step: Callable[[], object]) -> str:
    began = time.monotonic()
    step()
    return f"{time.monotonic() - began:.2f} s"


def memory(nodes: Sequence[SpawnedBroker]) -> int:
    """The most of any node."""
    return max(resident_bytes(node.process.pid, "RssAnon") for node in nodes)


def lists(node: SpawnedBroker, operator: Operator, scope: str) -> None:
    """The first pages that the dashboard shows."""
    for path in (f"{scope}/clients", f"{scope}/subscriptions/page", f"{MQTT}/retained"):
        bearer(node, operator.token).get(path, page=1, page_size=50)


def command_to_all(nodes: Sequence[SpawnedBroker]) -> float:
    """The longest PUBACK meanwhile of clients that each publish to an offline session of the next node, in seconds."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(nodes) + 1) as pool:
        commander, *others = (stack.enter_context(contextlib.closing(client(node))) for node in (nodes[0], *nodes))
        command = pool.submit(commander.publish, devices.COMMON_FILTER, bytes(devices.STATE_BYTES), qos=1)

        def longest(place: int) -> float:
            seconds = []
            while not seconds or not command.done():
                began = time.monotonic()
                assert others[place].publish(devices.topic(place + 1, "cmd"), qos=1).reason == 0
                seconds.append(time.monotonic() - began)
                time.sleep(0.02)
            return max(seconds)

        found = max(pool.map(longest, range(len(nodes))))
        assert command.result().reason == 0, "the command was refused"
        return found


def coming_to_rest(nodes: Sequence[SpawnedBroker], last_level: str) -> float:
    """The longest PUBACK in half a minute, of clients that publish too little to keep a store busy."""
    end = time.monotonic() + 30

    def longest(place: int) -> float:
        seconds = []
        with contextlib.closing(client(nodes[place])) as publisher:
            while (began := time.monotonic()) < end:
                assert publisher.publish(devices.topic(place, last_level), qos=1).reason in (0, NO_SUBSCRIBERS)
                seconds.append(time.monotonic() - began)
                time.sleep(0.1)
        return max(seconds)

    with ThreadPoolExecutor(len(nodes)) as pool:
        return max(pool.map(longest, range(len(nodes))))


def first_messages(broker: SpawnedBroker) -> str:
    """A blocking publisher's PUBACKs for connected devices that are too distant to answer in time, and for offline ones."""
    with contextlib.ExitStack() as stack:
        seconds: dict[bool, list[float]] = {True: [], False: []}
        pairs = list(itertools.product(range(FIRST_MESSAGES), seconds))
        for number, is_online in pairs:
            device, _ = opened(broker, V311, f"first-{number}-{is_online}", clean=False)
            stack.callback(device.close)
            device.subscribe(f"first/{number}/{is_online}", 1)
            if not is_online:
                device.close()
        publisher = stack.enter_context(contextlib.closing(client(broker)))
        for number, is_online in pairs:
            began = time.monotonic()
            publisher.publish(f"first/{number}/{is_online}", qos=1)
            seconds[is_online].append(time.monotonic() - began)
    return " against ".join(f"{statistics.median(each) * 1000:.2f}" for each in seconds.values()) + " ms"


def single(directory: Path, program: Path, count: int) -> Figures:
    operator = Operator(directory)
    arguments = store_flags(STORE, directory / "store")
    start = functools.partial(SpawnedBroker, conf=str(operator.settings), level="info", program=program, arguments=arguments)
    nodes = [start()]
    try:
        empty = memory(nodes)
        yield "filling", timed(lambda: devices.fill(nodes, count))
        time.sleep(50)
        before = cpu_ns(nodes[0].process.pid)
        time.sleep(10)
        yield "CPU a minute later", f"{(cpu_ns(nodes[0].process.pid) - before) / 1e8:.1f} %"
        yield "memory for each device", f"{((filled := memory(nodes)) - empty) / count:,.0f} B"
        command_to_all(nodes)
        time.sleep(60)
        yield "more, a minute after a command to all", f"{(memory(nodes) - filled) / count:,.0f} B"
        yield "the dashboard's lists", timed(lambda: lists(nodes[0], operator, MQTT))
        yield "backup", timed(lambda: operator.back_up(nodes[0], directory / "backup"))
        nodes[0].kill()
        yield "ready after SIGKILL", timed(lambda: nodes.append(start()))
        devices.check(nodes[1:], count)
        yield "PUBACK for a first message", first_messages(nodes[1])
    finally:
        nodes[-1].kill()


def adoptions(cluster: Cluster) -> int:
    return sum(ADOPTS in line for node in cluster.nodes for line in list(node.lines))


def restart(cluster: Cluster, place: int, end: Callable[[SpawnedBroker], None], **settings: object) -> str:
    """From the start of the new process until it is ready."""
    end(cluster.nodes[place])
    before, began = adoptions(cluster), time.monotonic()
    node = cluster.nodes[place] = cluster.spawn(place, **settings)
    cluster.await_ready(place)
    seconds, starts = time.monotonic() - began, sum("store is restored" in line for line in list(node.lines))
    cluster.await_copies()
    return f"{seconds:.2f} s, {starts} starts, {adoptions(cluster) - before} adoptions"


def adopt(cluster: Cluster) -> Figures:
    """The last node dies, and stays dead."""
    dead = cluster.nodes.pop()
    sessions, marks = dead.metric("corqtt_sessions"), [len(node.lines) for node in cluster.nodes]

    def await_line(text: str) -> None:
        deadline = Deadline(text)
        while not any(text in line for node, mark in zip(cluster.nodes, marks, strict=True) for line in list(node.lines)[mark:]):
            deadline.pause()

    dead.kill()
    yield "an adoption begins after", timed(lambda: await_line(ADOPTS))
    began = time.monotonic()
    await_line(ADOPTED)
    yield "sessions adopted a second", f"{sessions / (time.monotonic() - began):,.0f}"


def join(cluster: Cluster) -> None:
    cluster.nodes.append(cluster.spawn(len(cluster.nodes)))
    cluster.await_ready(len(cluster.nodes) - 1)


def fill_and_rest(cluster: Cluster, count: int) -> Figures:
    nodes, empty = cluster.nodes, memory(cluster.nodes)
    yield "filling", timed(lambda: devices.fill(nodes, count))
    yield "memory for each device, just filled", f"{(memory(nodes) - empty) / count:,.0f} B"
    yield "the longest PUBACK while the stores come to rest", f"{coming_to_rest(nodes, 'cmd'):.2f} s"
    yield "memory for each device, half a minute later", f"{(memory(nodes) - empty) / count:,.0f} B"
    # a store with a short journal frees its memory only once nothing is written
    yield "the longest PUBACK after that, with nothing to store", f"{coming_to_rest(nodes, 'unread'):.2f} s"
    await_equal_tables(cluster)
    yield "memory for each device", f"{(memory(nodes) - empty) / count:,.0f} B"


def rest(directory: Path, program: Path, count: int) -> Figures:
    with running(directory, store=STORE, program=program) as cluster:
        yield from fill_and_rest(cluster, count)


def three(directory: Path, program: Path, count: int) -> Figures:
    operator = Operator(directory)
    with running(directory, store=STORE, program=program, more=operator.settings) as cluster:
        nodes = cluster.nodes
        yield from fill_and_rest(cluster, count)
        yield "the dashboard's lists", timed(lambda: lists(nodes[0], operator, "/api/v1/cluster"))
        yield "backup", timed(lambda: operator.back_up(nodes[0], directory / "backup"))
        yield "the longest PUBACK beside a command to all", f"{command_to_all(nodes):.2f} s"
        yield "ready after SIGTERM", restart(cluster, 1, SpawnedBroker.stop)
        yield "ready after SIGKILL", restart(cluster, 2, SpawnedBroker.kill)
        devices.check(nodes, count)
        yield "a fourth node is ready after", timed(lambda: join(cluster))
        cluster.nodes.insert(0, cluster.nodes.pop())
        yield from adopt(cluster)
        devices.check(nodes, count)


def upgrade(directory: Path, programs: Sequence[Path], count: int) -> Figures:
    with running(directory, store=STORE, program=programs[0]) as cluster:
        devices.fill(cluster.nodes, count)
        for place in cluster.places:
            yield f"node{place + 1} is ready after", restart(cluster, place, SpawnedBroker.stop, program=programs[-1])
        devices.check(cluster.nodes, count)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster fleet", description=__doc__.splitlines()[0])
    parser.add_argument("--devices", type=int, default=1_000_000, help="(1000000)")
    parser.add_argument(
        "--only",
        choices=("single", "three", "rest", "upgrade"),
        help="rest ends once three nodes have come to rest; upgrade rolls from the first binary to the last",
    )
    parser.add_argument("--broker", type=lambda path: Path(path).resolve(), action="append", help="binaries (this tree's)")
    asked = parser.parse_args()
    if asked.devices < 10:
        parser.error("--devices must be at least 10")
    programs = asked.broker or [Path(binary())]
    chosen = [run for run in (single, three, rest) if run.__name__ == asked.only] if asked.only else [single, three]
    runs = list(itertools.product(chosen, programs))
    rows: dict[str, list[str]] = {}
    for run, program in runs or [(upgrade, programs)]:
        with tempfile.TemporaryDirectory(prefix="corqtt-fleet-", dir=TARGET) as directory:
            for name, figure in run(Path(directory), program, asked.devices):
                print(f"{run.__name__}: {name}: {figure}", flush=True)
                rows.setdefault(f"{run.__name__}: {name}", []).append(figure)
    columns = [program.name for program in (programs if runs else programs[-1:])]
    print_table([f"{asked.devices:,} devices", *columns], [[name, *figures] for name, figures in rows.items()])


if __name__ == "__main__":
    main()
