# SPDX-License-Identifier: Apache-2.0
"""What a client and a filter cost in a cluster, and what a large fleet would need; `scripts/measure.sh cluster sizing` runs it.

Devices with persistent sessions and wills connect to the first of three nodes. The second node shows what they cost on every
other node.
"""

import argparse
import contextlib
import itertools
import operator
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from clusters.scaling import await_rest, device_filters, subscribe_devices
from clusters.speed import DEVICES_AT_A_TIME, FILTERS_PER_DEVICE, print_line
from harness import V311
from harness.broker import SpawnedBroker, cpu_ns, resident_bytes
from harness.cluster import Cluster, await_equal_tables, client, running
from harness.wire import CONNACK, PING, PINGRESP, PUBACK, Wire, connect, publish, will_of

GIB = 1 << 30
IDLE_SECONDS = 2
# The fleet that is calculated. Each client pings and gets a QoS 1 message once in this time.
FLEET_CLIENTS, FLEET_FILTERS, FLEET_PERIOD_SECONDS = 10_000_000, 10, 60
FLEET_NODES = (10, 32)
# The machine of each node. The descriptors are the kernel's default for fs.nr_open.
NODE_BYTES, NODE_CORES, NODE_DISK_BYTES, NODE_DESCRIPTORS = 64 * GIB, 32, 500 * GIB, 1_048_576
# The default of net.ipv4.ip_local_port_range: a proxy has this many ports per pair of its own and a node's address.
PROXY_PORTS = 28_232


class Cost(NamedTuple):
    own_bytes: float
    peer_bytes: float
    store_bytes: float
    raft_bytes: float
    own_ns: float
    peer_ns: float


def totals(cluster: Cluster) -> Cost:
    await_equal_tables(cluster)
    own, peer = (node.process.pid for node in cluster.nodes[:2])
    await_rest(own)
    await_rest(peer)
    store = cluster.nodes[0].metric("corqtt_store_bytes")
    raft = sum(path.stat().st_size for path in (cluster.directory / "1/raft").iterdir())
    return Cost(resident_bytes(own), resident_bytes(peer), store, raft, cpu_ns(own), cpu_ns(peer))


def growth(cluster: Cluster, step: Callable[[], None]) -> tuple[Cost, float]:
    """What the totals gain during `step`, and in how many seconds."""
    before, began = totals(cluster), time.monotonic()
    step()
    return Cost(*map(operator.sub, totals(cluster), before, strict=True)), time.monotonic() - began


def cost_of(cluster: Cluster, count: int, step: Callable[[], None]) -> Cost:
    """The cost of each of the `count` things that `step` does, without the CPU time that idle nodes take meanwhile."""
    cost, seconds = growth(cluster, step)
    idle, idle_seconds = growth(cluster, lambda: time.sleep(IDLE_SECONDS))
    share = seconds / idle_seconds
    cost = cost._replace(own_ns=cost.own_ns - share * idle.own_ns, peer_ns=max(0, cost.peer_ns - share * idle.peer_ns))
    return Cost(*(amount / count for amount in cost))


def connect_devices(node: SpawnedBroker, count: int, devices: list[Wire], stack: contextlib.ExitStack) -> None:
    while (first := len(devices)) < count:
        for number in range(first, min(count, first + DEVICES_AT_A_TIME)):
            devices.append(stack.enter_context(contextlib.closing(Wire(node, V311))))
            will = will_of(V311, f"fleet/dev{number}/status", b"offline")
            devices[-1].send(connect(V311, f"device-{number:09}", clean=False, keep_alive=3600, will=will))
        for wire in devices[first:]:
            assert wire.expect(CONNACK).reason == 0, "a device was refused"


def ping(devices: Sequence[Wire]) -> None:
    for wire in devices:
        wire.send(PING)
        wire.expect(PINGRESP)


def command(publisher: Wire, devices: Sequence[Wire]) -> None:
    """One message at a time, so that nothing is batched."""
    for (number, wire), pid in zip(enumerate(devices), itertools.cycle(range(1, 1 << 16))):
        publisher.send(publish(publisher.version, device_filters(number, 2)[1], bytes(64), qos=1, pid=pid))
        wire.expect_message()
        assert publisher.expect(PUBACK).reason == 0, "a message was refused"


def measure(asked: argparse.Namespace) -> dict[str, Cost]:
    with running(shards=asked.shards, program=asked.broker) as cluster, contextlib.ExitStack() as stack:
        count, devices = asked.devices, []
        publisher = stack.enter_context(contextlib.closing(client(cluster.nodes[1])))
        steps = {
            "Client": (count, lambda: connect_devices(cluster.nodes[0], count, devices, stack)),
            "Filter": (count * FILTERS_PER_DEVICE, lambda: subscribe_devices(devices, FILTERS_PER_DEVICE, DEVICES_AT_A_TIME)),
            "Ping": (count, lambda: ping(devices)),
            "Message": (count, lambda: command(publisher, devices)),
        }
        return {name: cost_of(cluster, *step) for name, step in steps.items()}


class Need(NamedTuple):
    """What one node needs of a resource."""

    amount: float
    available: float
    unit: str = ""

    def __str__(self) -> str:
        amount = {"GiB": f"{self.amount / GIB:,.1f} GiB", "cores": f"{self.amount:.1f} cores", "": f"{self.amount:,.0f}"}
        return f"{amount[self.unit]} ({100 * self.amount / self.available:,.0f} %)"


def needs(costs: dict[str, Cost], nodes: int) -> dict[str, Need]:
    device = Cost(*(one + FLEET_FILTERS * each for one, each in zip(costs["Client"], costs["Filter"], strict=True)))
    clients = FLEET_CLIENTS / nodes
    tables = FLEET_CLIENTS * device.peer_bytes
    own = clients * (device.own_bytes - device.peer_bytes)
    period_ns = costs["Ping"].own_ns + costs["Message"].own_ns + costs["Message"].peer_ns
    return {
        "Memory for the replicated tables": Need(tables, NODE_BYTES, "GiB"),
        "Memory for the node's own clients": Need(own, NODE_BYTES, "GiB"),
        "File descriptors": Need(clients, NODE_DESCRIPTORS),
        "Ports of one proxy address": Need(clients, PROXY_PORTS),
        "Store and Raft files": Need(clients * device.store_bytes + FLEET_CLIENTS * device.raft_bytes, NODE_DISK_BYTES, "GiB"),
        "CPU": Need(clients * period_ns / 1e9 / FLEET_PERIOD_SECONDS, NODE_CORES, "cores"),
    }


def print_table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    for cells in (columns, ["---", *["--:"] * (len(columns) - 1)], *rows):
        print_line(*cells)
    print()


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster sizing", description=__doc__.splitlines()[0])
    parser.add_argument("--devices", type=int, default=10_000, help=f"clients with {FILTERS_PER_DEVICE} filters each (10000)")
    parser.add_argument("--shards", type=int, default=16, help="of each node (16)")
    parser.add_argument("--broker", type=lambda path: Path(path).resolve(), metavar="PATH", help="a binary (this tree's)")
    asked = parser.parse_args()
    if min(asked.devices, asked.shards) <= 0:
        parser.error("--devices and --shards must be above 0")
    costs = measure(asked)
    rows = []
    for name, cost in costs.items():
        # pings and messages leave nothing behind
        held = [f"{amount:,.0f} B" if name in ("Client", "Filter") else "" for amount in cost[:4]]
        rows.append([name, *held, *(f"{ns / 1000:,.0f} µs" for ns in cost[4:])])
    print_table(["Each", "Memory", "Memory on a peer", "Store", "Raft files", "CPU", "CPU on a peer"], rows)
    fleets = [needs(costs, nodes) for nodes in FLEET_NODES]
    rows = [[name, *(str(fleet[name]) for fleet in fleets)] for name in fleets[0]]
    print_table(["Per node", *(f"{nodes} nodes" for nodes in FLEET_NODES)], rows)


if __name__ == "__main__":
    main()
