# SPDX-License-Identifier: Apache-2.0
"""A backup of three nodes, restored as a new cluster or as a single broker."""

import contextlib
import http.client
import subprocess

import pytest

from harness import V5, Deadline
from harness.backup import Operator, corqtt, has_moving_session
from harness.broker import binary
from harness.http import Api
from harness.login import first_login, log_in
from harness.restored import restored_broker, restored_cluster
from harness.servers.redis import Redis, store_flags
from harness.sessions import HASTY, admitted, attempt, await_adoption, sleeper
from harness.traffic.backups import WINDOW, Traffic, check_numbers, queued, send_window

BANNED = 0x8A


@pytest.fixture
def operator(tmp_path):
    return Operator(tmp_path)


def backup_amid_a_move(traffic, operator):
    deadline = Deadline("a backup in the middle of a hand-over")
    while True:
        acknowledged, backup = traffic.back_up(operator)
        if has_moving_session(backup):
            return acknowledged, backup
        deadline.pause()


@pytest.mark.full
def test_a_restore_does_not_warn_of_its_small_caches(own_cluster, operator, tmp_path):
    backup = operator.back_up(own_cluster(more=operator.settings).nodes[0])
    command = [binary(), "restore", "-", *store_flags("fjall", tmp_path / "new")]
    assert b"Cache shard" not in subprocess.run(command, input=backup, capture_output=True, check=True).stderr


def test_a_new_cluster_has_all_that_was_acknowledged_before_a_backup_under_load(own_cluster, operator, tmp_path):
    old = own_cluster(cluster={"replicas": 1}, more=operator.settings)
    admin = first_login(old.nodes[0])
    admin.post("/api/v1/mqtt/blacklist/intruder")
    admin.post("/api/v1/bans", {"kind": "username", "value": "leaver", "reason": "contract ended"})
    admitted(old.nodes[2], V5, "sensor")[0].publish("state", b"on", qos=1, retain=True)
    traffic = Traffic(old.nodes)
    with traffic.running():
        acknowledged, backup = backup_amid_a_move(traffic, operator)
    old.kill()
    with restored_cluster(tmp_path / "new", backup, "redb") as new:
        traffic.check(new.nodes, acknowledged)
        for node in new.nodes:
            assert attempt(node, V5, "intruder")[1].reason == BANNED
            assert attempt(node, V5, "any", username="leaver")[1].reason == BANNED
            Api(node, admin.headers).request("GET", "/dashboard/session").expect(401)
        assert "contract ended" in [ban["reason"] for ban in log_in(new.nodes[2]).get("/api/v1/bans")["items"]]
        reader, _ = admitted(new.nodes[2], V5, "reader")
        reader.subscribe("state", 1)
        assert reader.expect_message().payload == b"on"


@pytest.mark.full
@pytest.mark.parametrize(("store", "sync"), [("fjall", "always"), ("redb", "200ms"), ("redis", "always")])
def test_each_of_several_backups_is_whole(own_cluster, operator, spawn, tmp_path, store, sync):
    with contextlib.ExitStack() as stack:
        redis, new_redis = (stack.enter_context(contextlib.closing(Redis())) if store == "redis" else None for _ in range(2))
        old = own_cluster(store=store, redis=redis, more=operator.settings | {"storage-sync": sync})
        traffic = Traffic(old.nodes)
        with traffic.running():
            backups = [backup_amid_a_move(traffic, operator) for _ in range(4)]
        old.kill()
        for number, (acknowledged, backup) in enumerate(backups):
            broker = restored_broker(spawn, tmp_path / f"single{number}", backup)
            traffic.check([broker], acknowledged)
            broker.kill()
        # the restored sessions outlive the node that they were restored on
        new = stack.enter_context(restored_cluster(tmp_path / "new", backup, store, new_redis))
        new.await_votes()
        new.nodes[0].kill()
        await_adoption(new, 0)
        traffic.check(new.nodes[1:], acknowledged)


@pytest.mark.full
@pytest.mark.parametrize("replicas", [1, 3])
def test_a_backup_needs_a_dead_node_back_or_adopted_and_has_its_outbox(own_cluster, operator, spawn, tmp_path, replicas):
    old = own_cluster(store="fjall", cluster=HASTY | {"replicas": replicas}, more=operator.settings)
    first, _, third = old.nodes
    name, (publisher, _) = sleeper(third, "load/#"), admitted(first, V5, "publisher")
    third.kill()
    assert b"node3" in operator.back_up(first, tmp_path / "backup", "--wait=0", status=1)
    assert not list(tmp_path.glob("backup*"))
    count = 300 * WINDOW
    for number in range(0, count, WINDOW):
        send_window(publisher, "load/0/2", 2, number)
    if replicas == 1:
        assert b"lack the 1 sessions and the outboxes of node3" in operator.back_up(first, status=1)
        old.bring_back(2)
        old.await_ready()
    broker = restored_broker(spawn, tmp_path / "new", operator.back_up(first))
    check_numbers(queued(broker, name), {"load/0/2": count})


def test_a_backup_waits_for_the_adoption_of_a_node_that_has_just_died(own_cluster, operator, spawn, tmp_path):
    old = own_cluster(cluster=dict(HASTY), more=operator.settings)
    first, second, _ = old.nodes
    name = sleeper(first, "load/#")
    send_window(admitted(first, V5, "publisher")[0], "load/0/2", 2, 0)
    first.kill()
    broker = restored_broker(spawn, tmp_path / "new", operator.back_up(second))
    check_numbers(queued(broker, name), {"load/0/2": WINDOW})


@pytest.mark.full
def test_a_node_that_dies_during_the_download_fails_the_backup(own_cluster, operator):
    first, second, third = own_cluster(store="fjall", more=operator.settings).nodes
    sleeper(third, "backlog")
    publisher, _ = admitted(third, V5, "publisher")
    for _ in range(30):
        publisher.publish("backlog", bytes(700_000), qos=1)
    with operator.download(first) as response:
        assert b"another backup is running" in operator.back_up(second, status=1)
        third.kill()
        with pytest.raises(http.client.IncompleteRead) as cut:
            response.read()
    assert b"node3 does not answer" in corqtt("restore", "-", "--check", stdin=cut.value.partial, status=1)
