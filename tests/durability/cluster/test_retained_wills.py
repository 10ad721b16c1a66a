# SPDX-License-Identifier: Apache-2.0
"""A retained will is safe from its CONNACK on: through its node's death, a restore, and the loss of the majority."""

import contextlib
import os
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from harness import V5, Deadline
from harness.backup import Operator, corqtt
from harness.broker import SpawnedBroker
from harness.cluster import Cluster, is_ready
from harness.recovered import Survivor
from harness.restored import restored_broker, restored_cluster
from harness.servers.redis import Redis, store_flags
from harness.sessions import HASTY, await_adoption, sleeper
from harness.traffic.presence import asking, await_status, fleet, online, storm, unstored
from harness.wire import CONNACK, persistent

pytestmark = pytest.mark.full
Start = Callable[..., Cluster]


@pytest.mark.parametrize("store", ["fjall", "memory", "redis"])
def test_no_will_is_lost_when_a_node_is_killed_just_after_connack(own_cluster: Start, store: str) -> None:
    with contextlib.closing(Redis()) if store == "redis" else contextlib.nullcontext() as redis:
        cluster = own_cluster(store=store, redis=redis)
        victim = cluster.nodes[2]
        admitted = storm(victim, "status", 20, 20, victim.kill)
        cluster.bring_back(2)
        cluster.await_ready()
        for node in cluster.nodes:
            await_status(node, "status/+", admitted, b"offline")


@pytest.mark.parametrize("store", ["fjall", "redis"])
def test_a_node_that_returns_after_its_adoption_publishes_no_stored_will_again(own_cluster: Start, store: str) -> None:
    with contextlib.closing(Redis()) if store == "redis" else contextlib.nullcontext() as redis:
        cluster = own_cluster(store=store, redis=redis, cluster=dict(HASTY))
        first, _, victim = cluster.nodes
        sleeper(victim, "other")
        devices = fleet(victim, "status", 10)
        victim.kill()
        await_adoption(cluster, 2)
        await_status(first, "status/+", devices, b"offline")
        devices = fleet(first, "status", 10)
        cluster.bring_back(2)
        cluster.await_ready()
        for wire in devices.values():
            wire.expect_alive()
        for node in cluster.nodes:
            await_status(node, "status/+", devices, b"online")
        cluster.nodes[2].stop()
        if redis is None:
            report = corqtt("store", "check", *store_flags(store, cluster.directory / "2/store"))
            assert b"wills: 0\n" in report


def test_a_restored_cluster_publishes_the_retained_wills_of_its_backup(
    own_cluster: Start, spawn: Callable[..., SpawnedBroker], tmp_path: Path
) -> None:
    operator = Operator(tmp_path)
    old = own_cluster(more=operator.settings)
    devices = {topic: wire for at, node in enumerate(old.nodes) for topic, wire in fleet(node, f"status/{at}", 2).items()}
    devices["status/persistent"] = online(old.nodes[1], "status/persistent", **persistent(V5))
    backup = operator.back_up(old.nodes[0])
    old.kill()
    await_status(restored_broker(spawn, tmp_path / "single", backup), "status/#", devices, b"offline")
    with restored_cluster(tmp_path / "new", backup, "redb") as new:
        for node in new.nodes:
            await_status(node, "status/#", devices, b"offline")


def test_a_restore_publishes_the_wills_that_the_cluster_was_holding_back(
    own_cluster: Start, spawn: Callable[..., SpawnedBroker], tmp_path: Path
) -> None:
    operator = Operator(tmp_path)
    old = own_cluster(more=operator.settings)
    devices = fleet(old.nodes[2], "status/2", 2)
    devices["status/persistent"] = online(old.nodes[2], "status/persistent", **persistent(V5))
    old.nodes[2].stop()
    old.bring_back(2)
    old.await_ready(2)
    backup = operator.back_up(old.nodes[0])
    await_status(old.nodes[0], "status/#", devices, b"online")
    old.kill()
    await_status(restored_broker(spawn, tmp_path / "single", backup), "status/#", devices, b"offline")
    with restored_cluster(tmp_path / "new", backup, "redb") as new:
        await_status(new.nodes[0], "status/#", devices, b"offline")


def test_a_recovered_node_publishes_the_retained_wills_of_all_nodes(own_cluster: Start) -> None:
    cluster = own_cluster(count=2)
    devices = fleet(cluster.nodes[0], "status/lost", 3) | fleet(cluster.nodes[1], "status/own", 3)
    survivor = Survivor(cluster, 1)
    cluster.kill()
    assert "6 retained wills" in survivor.recover("--confirm")
    await_status(survivor.start(), "status/#", devices, b"offline")


def test_a_node_without_a_majority_admits_a_clean_session_and_counts_its_will(own_cluster: Start) -> None:
    first, *others = own_cluster(cluster=dict(HASTY)).nodes
    for node in others:
        node.kill()
    deadline = Deadline("a clean session gets in")
    while is_ready(first):
        deadline.pause()
    # a CONNECT may be turned away while an election could still end
    while (connack := (device := asking(first, "status/1")).receive()) is None or connack.reason != 0:
        device.close()
        deadline.pause()
    assert connack.kind == CONNACK
    while unstored(first) != 1:
        deadline.pause()


@pytest.mark.timeout(2400)
def test_each_device_with_a_connack_ends_as_offline_when_its_node_is_killed_amid_a_storm(own_cluster: Start) -> None:
    """The nodes take turns, so some are the leader. Every second one is back before the others have declared it dead."""
    draw, cluster = random.Random(1), own_cluster(store="fjall")
    for turn in range(int(os.environ.get("CORQTT_TEST_ROUNDS", "20"))):
        place, topic_filter = turn % 3, f"turn{turn}/+"
        victim = cluster.nodes[place]
        admitted = storm(victim, f"turn{turn}", 1000, draw.randint(1, 1000), victim.kill)
        if turn % 2:
            await_status(cluster.nodes[place - 1], topic_filter, admitted, b"offline")
        cluster.bring_back(place)
        cluster.await_ready()
        for node in cluster.nodes:
            await_status(node, topic_filter, admitted, b"offline")
        cluster.await_votes()
        print(f"round {turn}: {len(admitted)} devices had a CONNACK, and are offline")
