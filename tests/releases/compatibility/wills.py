# SPDX-License-Identifier: Apache-2.0
"""Retained wills, which have a date from 0.6.0 on. Those of "early" are in the Raft snapshot, and those of "late" in the log.

Fixtures are written once, so the names and messages here must not change.
"""

import time
from collections.abc import Sequence
from pathlib import Path

from harness import V5
from harness.backup import corqtt, operator
from harness.broker import SpawnedBroker
from harness.cluster import order
from harness.releases.archives import BEFORE_0_6, ClusterApart, three_nodes
from harness.servers.redis import store_flags
from harness.sessions import admitted, leave
from harness.snapshots import LONG_TOPIC, fill_log
from harness.traffic.wills import CLEAN, await_end, await_replicated, await_retained, await_superseded, await_wills_left, device
from harness.wire import Wire

ARCHIVE = "deferred-wills.tar.xz"
# In that archive, from 0.7.0 on.
BACKUP = "backup"
PREFIXES = ("early", "late")
# The writer has this long from the first drain to the kill. The wait begins again at the next start.
DEFERRAL_SECONDS = 20
# A will yields to connections from 1.1 leases before its deferral on.
SETTLE_SECONDS = 3


def write_due(prefix: str, nodes: Sequence[SpawnedBroker]) -> Wire:
    """The result must stay open until the nodes are killed."""
    wire = device(nodes[-1], f"{prefix}-status/device", 0)
    await_replicated(nodes[-1])
    return wire


def verify_due(release: Path, prefix: str, nodes: Sequence[SpawnedBroker]) -> None:
    if release not in BEFORE_0_6:
        await_retained(nodes, f"{prefix}-status", {f"{prefix}-status/device": b"offline 0"})


def write(folder: Path) -> None:
    """Two nodes are drained, and defer their clients' wills. Beside the nodes, the folder gets their backup."""
    mqtt = {"limits": {"drain-timeout": f"{DEFERRAL_SECONDS}s"}}
    cluster = ClusterApart(3, directory=folder, store="fjall", at_once=True, mqtt=mqtt, more=operator().settings, level="info")
    try:
        cluster.await_votes()
        first, *drained = cluster.nodes
        devices = [
            [device(node, f"{prefix}/{name}", 0) for name in ("back", "away", "noted")]
            for prefix, node in zip(PREFIXES, drained, strict=True)
        ]
        earlier, _ = admitted(first, V5, "earlier", **CLEAN)
        time.sleep(SETTLE_SECONDS)
        for prefix, name, wires in zip(PREFIXES, ("node2", "node3"), devices, strict=True):
            assert order(first, f"{name}/drain")[0] == 200
            for wire in wires:
                await_end(wire)
            later, _ = admitted(first, V5, "later", **CLEAN)
            later.publish(f"{prefix}/back", b"online 1", qos=1, retain=True)
            leave(later)
            earlier.publish(f"{prefix}/noted", b"note 0", qos=1, retain=True)
            if prefix == "early":
                fill_log(cluster, LONG_TOPIC)
        operator().back_up(first, folder / BACKUP)
        # The deferrals have no acknowledgement that a client could wait for.
        time.sleep(1)
        assert all(node.metric("corqtt_table_rows", table="wills") == 6 for node in cluster.nodes), "a deferral has ended"
    finally:
        cluster.kill()


def verify(folder: Path) -> None:
    """Only its date tells a will that the connection of "back" began after it, and that of "noted" before it."""
    with three_nodes(folder, store="fjall", level="info") as cluster:
        await_wills_left(cluster.nodes[0], 0)
        await_statuses(cluster.nodes, back=b"online 1")
        await_superseded(cluster.nodes, len(PREFIXES))


def verify_backup(folder: Path) -> None:
    """No connection outlasts a restore, so no will yields."""
    flags = store_flags("redb", folder / "restored")
    corqtt("restore", folder / BACKUP, *flags)
    broker = SpawnedBroker(arguments=flags, level="info")
    try:
        await_statuses([broker], back=b"offline 0")
    finally:
        broker.kill()


def await_statuses(nodes: Sequence[SpawnedBroker], back: bytes) -> None:
    for prefix in PREFIXES:
        wanted = {"back": back, "away": b"offline 0", "noted": b"offline 0"}
        await_retained(nodes, prefix, {f"{prefix}/{name}": payload for name, payload in wanted.items()})
