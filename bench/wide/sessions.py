# SPDX-License-Identifier: Apache-2.0
"""Clients that wait for each answer, which in turn waits for a commit of the store or the cluster."""

import functools
import os
import selectors
import statistics
import time
from collections.abc import Callable, Iterator, Sequence

from floors import AGREED, ANSWERED, SETTLED, bare
from harness import V311, Deadline
from harness.broker import Broker
from harness.wire import Wire, disconnect, opened, publish, subscribe, unsubscribe
from wide.loads import PAYLOAD
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, scenario

REQUESTS = 3_000
SYNCS = 200
VISITS_PER_SECOND = 100


def ask_in_turn(clients: Sequence[Wire], request: Callable[[int, int], bytes]) -> list[float]:
    """Each client keeps one `request(client, round)` in flight. Returns the time to each answer."""
    rounds, asked_at, waits = [0] * len(clients), [0.0] * len(clients), []

    def ask(number: int) -> None:
        packet = request(number, rounds[number])
        rounds[number] += 1
        asked_at[number] = time.perf_counter()
        clients[number].send(packet)

    with selectors.DefaultSelector() as selector:
        for number, client in enumerate(clients):
            selector.register(client.socket, selectors.EVENT_READ, number)
            ask(number)
        while len(waits) < REQUESTS:
            events, now = selector.select(Deadline("the broker answers").left()), time.perf_counter()
            assert events, "the broker does not answer"
            for key, _ in events:
                clients[key.data].receive()
                waits.append(now - asked_at[key.data])
                if rounds[key.data] < REQUESTS // len(clients):
                    ask(key.data)
    return waits


def sync_seconds(rig: Rig) -> float:
    """The CPU time of a small append with its sync."""
    with (rig.folder / "synced").open("wb", buffering=0) as file:
        file.truncate(1 << 20)
        began = time.thread_time()
        for _ in range(SYNCS):
            file.write(PAYLOAD * 2)
            os.fdatasync(file.fileno())
        return (time.thread_time() - began) / SYNCS


def per_request(job: str, rig: Rig, broker: Broker, clients: Sequence[Wire], request: Callable[[int, int], bytes]) -> Timing:
    """mosquitto syncs nothing, so the syncs of corqtt's commits are shown beside it."""

    def commits() -> float:
        return 0 if rig.is_mosquitto else broker.metric("corqtt_store_commit_seconds_count")

    before, seconds = commits(), cpu_seconds([broker], lambda: ask_in_turn(clients, request))
    return Timing(job, seconds / REQUESTS, ("the syncs", (commits() - before) * sync_seconds(rig) / REQUESTS))


def toggle(client: int, turn: int) -> bytes:
    name = f"plant/{client}/{turn // 2}"
    return unsubscribe(V311, 1, name) if turn % 2 else subscribe(V311, 1, (name, 1))


@scenario(10, "clients", mosquitto=True)
def commits(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    clients = [rig.client(broker, f"device-{number}", clean=False) for number in range(count)]
    yield per_request("CPU: a persistent session subscribes or unsubscribes", rig, broker, clients, toggle)
    (reader := rig.client(broker, "reader", clean=False)).subscribe("queue", 1)
    reader.close()
    packet = publish(V311, "queue", PAYLOAD, qos=1, pid=1)
    yield per_request("CPU: a message for an offline queue, one in flight each", rig, broker, clients, lambda *_: packet)


def on_one_node_and_three(
    rig: Rig, after_entry: str
) -> Iterator[tuple[str, Rig, Sequence[Broker], Callable[..., dict[str, float]]]]:
    """Only one of them runs at a time. The function gives the floor; in a cluster, its request takes `after_entry` last."""
    for where, paths, needed in (("one node", ANSWERED, 1), ("three nodes", f"{AGREED} then {after_entry}", 2)):
        with Rig(rig.program) as own:
            nodes = [own.broker()] if paths == ANSWERED else own.three_nodes()
            yield where, own, nodes, functools.partial(bare, "hops", own.folder, *paths.split(), needed=needed, seconds=1)


@scenario(100, "clients")
def routes(rig: Rig, count: int) -> Iterator[Timing]:
    def suback(clients: Sequence[Wire], level: str) -> float:
        return statistics.median(ask_in_turn(clients, lambda client, turn: subscribe(V311, 1, (f"{level}/{client}/{turn}", 1))))

    for where, own, nodes, floor in on_one_node_and_three(rig, SETTLED):
        clients = [own.client(nodes[number % len(nodes)]) for number in range(count)]
        # a cluster spaces its entries after a burst of connects
        suback(clients, "first")
        yield Timing(
            f"SUBACK for new filters, on {where}", suback(clients, "plant"), ("bare", floor(clients=count)["p50_us"] / 1e6)
        )


@scenario(100, "devices")
def visits(rig: Rig, count: int) -> Iterator[Timing]:
    def visit_all(nodes: Sequence[Broker]) -> None:
        began = time.perf_counter()
        for number in range(count):
            wire, _ = opened(nodes[number % len(nodes)], V311, f"device-{number}", clean=False)
            wire.send(disconnect(V311))
            wire.close()
            time.sleep(max(0, began + (number + 1) / VISITS_PER_SECOND - time.perf_counter()))

    for where, _, nodes, floor in on_one_node_and_three(rig, "l0,s0"):
        visit_all(nodes)
        seconds = cpu_seconds(nodes, functools.partial(visit_all, nodes)) / count
        least = floor(rate=VISITS_PER_SECOND)["cpu_us"] / 1e6
        yield Timing(f"CPU: a persistent client returns and leaves, on {where}", seconds, ("bare", least))
