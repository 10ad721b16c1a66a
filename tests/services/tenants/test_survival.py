# SPDX-License-Identifier: Apache-2.0
"""Tenants and their data through restarts, backups, hand-overs and adoptions."""

import json

import pytest

from harness import V5, Deadline
from harness.backup import Operator, corqtt
from harness.http import Api
from harness.servers.redis import store_flags
from harness.sessions import HASTY, await_adoption, leave
from harness.tenants import NOT_AUTHORIZED, TENANTS, await_usage, listeners, put, received
from harness.wire import persistent


def leave_data(node, clients):
    put(node, "acme", sessions=50)
    Api(node).post("/api/v1/bans", {"kind": "client_id", "value": "banned", "tenant": "acme"})
    for tenant in TENANTS:
        sleeper = clients.connect(node, tenant, "sleeper", **persistent(V5))
        sleeper.subscribe("queue", 1)
        leave(sleeper)
        publisher = clients.connect(node, tenant, "publisher")
        for topic in ("queue", "kept"):
            assert publisher.publish(topic, str(tenant).encode(), qos=1, retain=topic == "kept").reason < 0x80
        leave(publisher)


def check_data(node, clients, tenants=TENANTS):
    usage = await_usage(node, "acme", sessions=1, subscriptions=1)
    assert usage["queued_bytes"] > 0 and usage["retained_bytes"] > 0
    assert Api(node).get("/api/v1/tenants/acme")["quotas"]["sessions"] == 50
    assert clients.attempt(node, "acme", "banned").connack.reason != 0
    for tenant in tenants:
        sleeper, own = clients.connect(node, tenant, "sleeper", **persistent(V5)), str(tenant).encode()
        sleeper.subscribe("kept", amid_traffic=True)
        assert sorted(received(sleeper)) == [("kept", own), ("queue", own)]
    await_usage(node, "acme", queued_bytes=0)


@pytest.mark.parametrize("store", ["fjall", "redb"])
def test_a_crash_and_a_backup(start_node, spawn, clients, tmp_path, store):
    operator, flags = Operator(tmp_path), store_flags(store, tmp_path / "store")
    node = start_node(conf=json.dumps(operator.settings), arguments=flags, shards=2)
    leave_data(node, clients)
    backup = operator.back_up(node)
    Api(node).delete("/api/v1/tenants/bolt")
    node.kill()
    node = spawn(listeners=listeners(), arguments=flags, shards=3)
    check_data(node, clients, TENANTS[:2])
    assert clients.attempt(node, "bolt", "sleeper").connack.reason == NOT_AUTHORIZED

    flags = store_flags(store, tmp_path / "restored")
    assert b"1 ban," in corqtt("restore", "-", *flags, stdin=backup)
    check_data(spawn(listeners=listeners(), arguments=flags), clients)


def test_a_hand_over_and_a_backup_of_a_cluster(start_cluster, spawn, clients, tmp_path):
    operator = Operator(tmp_path)
    nodes = start_cluster(more=operator.settings).nodes
    leave_data(nodes[0], clients)
    backup = operator.back_up(nodes[2])
    check_data(nodes[1], clients)
    flags = store_flags("fjall", tmp_path / "restored")
    corqtt("restore", "-", *flags, stdin=backup)
    check_data(spawn(listeners=listeners(), arguments=flags), clients)


@pytest.mark.full
def test_an_adoption_and_a_node_that_has_missed_a_deletion(start_cluster, clients):
    cluster = start_cluster(cluster=dict(HASTY))
    nodes = cluster.nodes
    leave_data(nodes[2], clients)
    nodes[2].kill()
    await_adoption(cluster, 2)
    check_data(nodes[0], clients)
    for name in TENANTS[1:]:
        assert Api(nodes[0]).delete(f"/api/v1/tenants/{name}")["missing_nodes"] == ["node3"]
    Api(nodes[0]).put("/api/v1/tenants/acme")
    cluster.bring_back(2)
    cluster.await_ready()
    wire = clients.connect(nodes[2], "acme", "sleeper", **persistent(V5))
    wire.subscribe("#")
    assert not wire.connack.resumed and received(wire, "$marker") == []
    deadline = Deadline("every node has freed the data")
    while sum(node.metric("clients_total") for node in nodes) != 2 or len({node.metric("retained") for node in nodes}) > 1:
        deadline.pause()
