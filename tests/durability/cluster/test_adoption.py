# SPDX-License-Identifier: Apache-2.0
"""Nodes that share a redis: a live one adopts the sessions of a dead one."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, Deadline, unique
from harness.cluster import Cluster, get, running
from harness.faults.keeping import READY_SECONDS, REDIS_PLACE, Plan, redis_for, run
from harness.faults.nodes import cut_off, stopped
from harness.servers.redis import Redis
from harness.sessions import (
    HASTY,
    admitted,
    attempt,
    await_adoption,
    await_held,
    is_logged,
    leave,
    namespaces,
    payloads_so_far,
    resumed,
    sleeper,
    throughout,
)

# longer than an heir listens to a store
PULSE_SECONDS = 13


@pytest.fixture
def redis():
    with contextlib.closing(Redis()) as started:
        yield started


def test_nothing_acknowledged_is_lost_with_a_node_that_never_returns(tmp_path):
    plan = Plan("kill-follower", seconds=0, margin=0.5, rate=20, store="redis", for_good=True)
    figures, details = run(plan, parent=tmp_path)
    print(details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


def test_a_connect_waits_until_its_session_is_adopted(redis, own_cluster):
    limits = {"limits": {"connect-timeout": "60s"}}
    cluster, topic = own_cluster(store="redis", redis=redis, cluster={"dead-node-timeout": "6s"}, mqtt=limits), unique("t/")
    *others, holder = cluster.nodes
    names = [sleeper(holder, topic) for _ in others]
    assert admitted(holder, V5, unique("c"))[0].publish(topic, b"queued", qos=2).reason == 0
    holder.kill()
    # one of the two nodes is the adopter, and the other takes the session from it
    with ThreadPoolExecutor() as pool:
        for client, connack in pool.map(lambda node, name: attempt(node, V5, name), others, names):
            assert (connack.reason, connack.resumed) == (0, True)
            assert client.expect_message().payload == b"queued"


def test_an_empty_idle_node_shows_in_redis_that_it_runs(request, tmp_path, redis):
    cluster = Cluster(1, directory=tmp_path, store="redis", redis=redis)
    request.addfinalizer(cluster.kill)
    cluster.await_ready()
    writer = redis.command("KEYS", "*:writer").split()[-1].decode()
    commits, deadline = set(), Deadline("two more commits")
    while len(commits) < 3:
        commits.add(redis.command("HGET", writer, "commit"))
        deadline.pause()


@pytest.mark.full
def test_a_stopped_node_is_adopted_and_begins_anew_without_what_it_had(redis, own_cluster):
    cluster, topic = own_cluster(store="redis", redis=redis, cluster={"holder-timeout": "300s"}), unique("t/")
    first, second, third = cluster.nodes
    early, late = sleeper(third, topic), sleeper(third, topic)
    publisher, _ = admitted(first, V5, unique("c"))
    assert publisher.publish(topic, b"queued", qos=2).reason == 0
    with stopped(cluster, 2, 0):
        assert publisher.publish(topic, b"held", qos=2).reason == 0
        await_adoption(cluster, 2)
        client = resumed(second, V5, early)
        assert [client.expect_message().payload for _ in range(2)] == [b"queued", b"held"]
        leave(client)
    third.await_lines(lambda _: third.starts == 2, "node3 begins anew", READY_SECONDS)
    cluster.await_ready(seconds=READY_SECONDS)
    for node in cluster.nodes:
        await_held(node, [])
    clients = {name: resumed(third, V5, name) for name in (early, late)}
    assert publisher.publish(topic, b"end", qos=2).reason == 0
    assert clients[early].expect_message().payload == b"end"
    assert [clients[late].expect_message().payload for _ in range(3)] == [b"queued", b"held", b"end"]
    assert payloads_so_far(clients[late], admitted(third, V5, unique("c"))[0], topic, 2) == []


@pytest.mark.full
def test_a_node_that_is_cut_off_and_reaches_redis_keeps_its_sessions(tmp_path):
    with (
        namespaces(REDIS_PLACE + 1) as network,
        redis_for(Plan("partition-10s", store="redis"), network) as redis,
        running(tmp_path, network=network, store="redis", redis=redis, cluster=dict(HASTY)) as cluster,
    ):
        cluster.await_ready()
        with cluster.inside(2):
            name = sleeper(cluster.nodes[2], unique("t/"))
            publisher, _ = admitted(cluster.nodes[2], V5, unique("c"), clean=True, block=None)
        with cut_off(cluster, 2, 0):
            deadline = Deadline("node3 is taken for dead", READY_SECONDS)
            while not is_logged(cluster, "a node is dead"):
                deadline.pause()
            for _ in throughout(PULSE_SECONDS):
                # on a busy machine the commits of an idle node may come late
                publisher.publish("pulse", b"x", retain=True)
                assert not is_logged(cluster, "adopts the sessions")
        cluster.await_ready(seconds=READY_SECONDS)
        with cluster.inside(2):
            resumed(cluster.nodes[2], V5, name)


@pytest.mark.full
def test_drained_heirs_adopt_a_session_and_what_another_dead_node_kept_for_it(request, tmp_path, redis):
    timeouts, topic = {"link-stall": "1s", "holder-timeout": "300s"}, unique("t/")
    cluster = Cluster(5, directory=tmp_path, store="redis", redis=redis, cluster=timeouts, at_once=True, level="info")
    request.addfinalizer(cluster.kill)
    cluster.await_votes()
    cluster.await_ready()
    *heirs, sender, holder = cluster.nodes

    def order(what):
        for number, heir in enumerate(heirs, 1):
            assert get(heir, f"/api/v1/node/node{number}/{what}", method="POST")[0] == 200

    name, payloads = sleeper(holder, topic), [b"%d" % number for number in range(3)]
    publisher, _ = admitted(sender, V5, unique("c"))
    order("drain")
    holder.kill()
    for payload in payloads:
        assert publisher.publish(topic, payload, qos=2).reason == 0
    sender.kill()
    for place in (3, 4):
        await_adoption(cluster, place)
    order("undrain")
    cluster.await_ready(0, 1, 2)
    client = resumed(heirs[0], V5, name)
    assert sorted(client.expect_message().payload for _ in payloads) == payloads
    for heir in heirs:
        assert payloads_so_far(client, admitted(heir, V5, unique("c"))[0], topic, 2) == []
