# SPDX-License-Identifier: Apache-2.0
"""Each tenant's totals for billing."""

import json
import time

import pytest

from harness import V5
from harness.backup import Operator, corqtt, url
from harness.ctl import Ctl
from harness.http import Api
from harness.servers.redis import store_flags
from harness.sessions import HASTY, leave
from harness.tenants import await_totals, exchange, listeners, put
from harness.wire import persistent

STORE_SECONDS = 15


def test_the_totals_outlast_a_restart_and_a_backup_but_not_their_tenant(start_node, spawn, clients, tmp_path):
    operator, flags = Operator(tmp_path), store_flags("fjall", tmp_path / "store")
    node = start_node(arguments=flags)
    exchange(clients, node, node)
    sleeper = clients.connect(node, "acme", "sleeper", **persistent(V5))
    sleeper.subscribe("later", 2)
    leave(sleeper)
    clients.connect(node, "acme", "publisher").publish("later", bytes(7), qos=2)
    await_totals(node, 11, 1007, 20, 2000)
    node.stop()

    node = spawn(listeners=listeners(), conf=json.dumps(operator.settings), arguments=flags, shards=3)
    backup = operator.back_up(node)
    clients.connect(node, "acme", "sleeper", **persistent(V5)).expect_message()
    await_totals(node, 11, 1007, 21, 2007)
    await_totals(node, 0, 0, 0, 0, name="bolt")
    ctl = Ctl(tmp_path, url(node))
    assert (ctl.table("tenants")[1][-2:], ctl.table("tenants", "show", "acme")[-1]) == (["11", "21"], ["11", "1007", "21", "2007"])
    assert (Api(node).get("/api/v1/mqtt/blacklist"), Api(node).get("/api/v1/bans")["total"]) == ([], 0)
    Api(node).delete("/api/v1/tenants/acme")
    put(node, "acme")
    await_totals(node, 0, 0, 0, 0)

    flags = store_flags("redb", tmp_path / "restored")
    corqtt("restore", "-", *flags, stdin=backup)
    await_totals(spawn(listeners=listeners(), arguments=flags), 11, 1007, 20, 2000)


@pytest.mark.full
def test_the_totals_outlast_a_lost_node_and_a_crash_of_all(start_cluster, clients):
    cluster = start_cluster(store="fjall", cluster=dict(HASTY))
    exchange(clients, *cluster.nodes[1:])
    await_totals(cluster.nodes[0], 10, 1000, 20, 2000)
    # what is promised holds after this time
    time.sleep(STORE_SECONDS + 3)
    cluster.nodes[2].kill()
    await_totals(cluster.nodes[0], 10, 1000, 20, 2000)
    for node in cluster.nodes[:2]:
        node.kill()
    cluster.bring_back(0, 1, 2)
    cluster.await_ready()
    exchange(clients, *cluster.nodes[1:])
    for node in cluster.nodes:
        await_totals(node, 20, 2000, 40, 4000)
