# SPDX-License-Identifier: Apache-2.0
"""A tenant gets all of its quotas, on any node, and no more."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from harness import V5, Deadline, unique
from harness.http import Api
from harness.servers.redis import store_flags
from harness.sessions import leave
from harness.tenants import QUOTA_EXCEEDED, await_usage, put, received
from harness.wire import CONNACK, SUBACK, persistent, publish, subscribe, will_of

KIB = b"x" * 1024


def fill(wire, topic, **settings):
    """Publishes until the quota refuses. Returns how many messages were accepted."""
    for count in range(10_000):
        if (reason := wire.publish(topic.format(count), KIB, qos=1, **settings).reason) >= 0x80:
            assert reason == QUOTA_EXCEEDED
            return count
    raise AssertionError("nothing was refused")


def test_connections_sessions_and_subscriptions(node, clients):
    put(node, "acme", connections=2, sessions=3, subscriptions=2)
    first = clients.connect(node, "acme", "a", **persistent(V5))
    clients.connect(node, "acme", "b", **persistent(V5))
    assert clients.attempt(node, "acme", "c").connack.reason == QUOTA_EXCEEDED
    second = clients.connect(node, "acme", "b", **persistent(V5))
    clients.connect(node, "bolt", "c")
    first.send(subscribe(V5, 1, ("x", 0), ("y", 0), ("x", 1), ("z", 0)))
    assert first.expect(SUBACK).codes == [0, 0, 1, QUOTA_EXCEEDED]
    leave(first)
    leave(second)
    clients.connect(node, "acme", "c")
    assert clients.attempt(node, "acme", "d").connack.reason == QUOTA_EXCEEDED
    assert clients.connect(node, "acme", "a", **persistent(V5)).connack.resumed
    await_usage(node, "acme", connections=2, sessions=3, subscriptions=2)
    assert node.metric("corqtt_tenant_quota_reached_total", tenant="acme", quota="sessions") == 1


def test_queued_and_retained_bytes(node, clients):
    put(node, "acme", queued_bytes=100 << 10, retained_bytes=20 << 10)
    sleeper = clients.connect(node, "acme", "sleeper", **persistent(V5))
    sleeper.subscribe("queue", 1)
    leave(sleeper)
    publisher = clients.connect(node, "acme", "publisher")
    queued = fill(publisher, "queue")
    assert 80 <= queued <= 100
    assert 15 <= fill(publisher, "kept/{}", retain=True) <= 20
    assert publisher.publish("kept/0", KIB, qos=1, retain=True).reason < 0x80
    assert publisher.publish("kept/1", b"", qos=1, retain=True).reason < 0x80
    assert publisher.publish("kept/x", KIB, qos=1, retain=True).reason < 0x80
    sleeper = clients.connect(node, "acme", "sleeper", **persistent(V5))
    for _ in range(queued):
        sleeper.expect_message()
    await_usage(node, "acme", queued_bytes=0)
    assert publisher.publish("queue", KIB, qos=1).reason == 0


def test_the_window_of_a_subscriber_does_not_fill_the_quota(node, clients):
    put(node, "acme", queued_bytes=100 << 10)
    subscriber = clients.connect(node, "acme", "subscriber")
    subscriber.subscribe("t", 1)
    publisher = clients.connect(node, "acme", "publisher")
    assert {publisher.publish("t", 4 * KIB, qos=1).reason for _ in range(120)} == {0}
    for _ in range(120):
        subscriber.expect_message()


def test_subscribers_that_never_acknowledge_stay_within_the_quota(node, clients):
    put(node, "acme", queued_bytes=100 << 10)
    publisher = clients.connect(node, "acme", "publisher")
    for number in range(10):
        clients.connect(node, "acme", f"c{number}", **persistent(V5)).subscribe(f"t/{number}", 1)
        publisher.publish(f"t/{number}", 30 * KIB, qos=1)
    assert 60 << 10 <= await_usage(node, "acme")["queued_bytes"] <= 110 << 10


@pytest.mark.parametrize("quota", [{"messages_per_second": 200}, {"bytes_per_second": 200 << 10}])
def test_a_tenant_above_its_rate_is_slowed_and_loses_nothing(node, clients, quota):
    put(node, "acme", **quota)
    subscriber = clients.connect(node, "acme", "subscriber")
    subscriber.subscribe("t")
    publishers, began = [clients.connect(node, "acme", f"p{number}") for number in range(4)], time.monotonic()
    for wire in publishers:
        wire.send(publish(V5, "t", KIB) * 50)
    for _ in range(200):
        subscriber.expect_message()
    # a fifth of a second's worth may come at once
    assert time.monotonic() - began > 0.7


def test_a_flood_leaves_room_for_the_other_clients_of_its_tenant(node, clients):
    put(node, "acme", messages_per_second=100)
    subscriber = clients.connect(node, "acme", "subscriber")
    subscriber.subscribe("t/+")
    for number in range(8):
        clients.connect(node, "acme", f"p{number}").send(publish(V5, f"t/{number}", b"x") * 5000)
    heard, deadline = set(), Deadline("each publisher has had its turn")
    while len(heard) < 8:
        deadline.left()
        heard.add(subscriber.expect_message().topic)


def test_a_full_node_trims_the_tenant_that_is_above_its_quota(start_node, clients, tmp_path):
    # `queued-bytes` counts stored queues only
    store = store_flags("fjall", tmp_path / "store")
    node = start_node(shards=1, arguments=store, conf=yaml.safe_dump({"mqtt": {"limits": {"queued-bytes": 1 << 20}}}))
    publishers = {}
    for tenant, count in (("bolt", 450), ("acme", 250)):
        sleeper = clients.connect(node, tenant, "sleeper", **persistent(V5))
        sleeper.subscribe("t", 1)
        leave(sleeper)
        publishers[tenant] = clients.connect(node, tenant, "publisher")
        for _ in range(count):
            assert publishers[tenant].publish("t", KIB, qos=1).reason == 0
    put(node, "acme", queued_bytes=1024)
    for _ in range(300):
        assert publishers["bolt"].publish("t", KIB, qos=1).reason == 0
    deadline = Deadline("acme's queue is trimmed")
    while not Api(node).get("/api/v1/mqtt/clients/sleeper", tenant="acme")["dropped"]:
        deadline.pause()
    untouched = Api(node).get("/api/v1/mqtt/clients/sleeper", tenant="bolt")
    assert (untouched["queue"], untouched["dropped"]) == (750, 0)


def test_the_nodes_share_a_quota(start_cluster, clients):
    nodes = start_cluster().nodes
    put(nodes[1], "acme", connections=30, subscriptions=10, queued_bytes=200 << 10)
    with ThreadPoolExecutor(12) as pool:
        wires = list(pool.map(lambda number: clients.attempt(nodes[number % 3], "acme", f"c{number}"), range(90)))
    admitted = {f"c{number}": wire for number, wire in enumerate(wires) if wire.connack.reason == 0}
    assert {wire.connack.reason for wire in wires} == {0, QUOTA_EXCEEDED}
    assert len(admitted) == 30
    codes = []
    for wire in admitted.values():
        wire.send(subscribe(V5, 1, ("t", 0)))
        codes += wire.expect(SUBACK).codes
    assert (codes.count(0), codes.count(QUOTA_EXCEEDED)) == (10, 20)

    # clients that move take their room along
    moved = [clients.connect(nodes[0], "acme", name) for name in admitted]
    await_usage(nodes[0], "acme", connections=30, subscriptions=0)
    assert [clients.attempt(node, "acme", "more").connack.reason for node in nodes] == [QUOTA_EXCEEDED] * 3
    for wire in moved:
        leave(wire)
    await_usage(nodes[0], "acme", connections=0)

    for place, node in enumerate(nodes):
        sleeper = clients.connect(node, "acme", f"sleeper{place}", **persistent(V5))
        sleeper.subscribe(f"t/{place}", 1)
        leave(sleeper)
    publishers = [clients.connect(node, "acme", f"publisher{place}") for place, node in enumerate(nodes)]
    assert publishers[0].publish("t/0", 20 * KIB, qos=1).reason == 0
    put(nodes[1], "acme", queued_bytes=201 << 10)
    assert publishers[0].publish("t/0", KIB, qos=1).reason == 0
    for place in (0, 1, 2, 0):
        fill(publishers[place], f"t/{place}")
    assert 150 << 10 <= await_usage(nodes[2], "acme")["queued_bytes"] <= 220 << 10
    for place in (0, 1):
        Api(nodes[2]).delete("/api/v1/client/session", id=f"sleeper{place}", tenant="acme")
    deadline = Deadline("the room that other nodes have freed is used")
    while publishers[2].publish("t/2", KIB, qos=1).reason:
        deadline.pause()


@pytest.mark.parametrize("quota", ["connections", pytest.param("sessions", marks=pytest.mark.full)])
def test_a_client_that_waits_at_two_nodes_does_not_use_up_a_quota_of_two(start_cluster, clients, quota):
    cluster = start_cluster(store="fjall", mqtt={"limits": {"connect-timeout": "30s"}}, cluster={"dead-node-timeout": "6s"})
    crashing, *others = sorted(cluster.nodes, key=lambda node: node.metric("corqtt_raft_leader"))
    put(crashing, "acme", **{quota: 2})
    leave(clients.connect(crashing, "acme", "kept", **persistent(V5)))
    crashing.kill()
    tries = []
    for node in others:
        tries.append(clients.ask(node, "acme", "kept", **persistent(V5)))
        deadline = Deadline("the CONNECT holds its room")
        while not node.metric(f"corqtt_tenant_{quota}", tenant="acme"):
            deadline.pause()
    newcomer = clients.ask(others[0], "acme", "newcomer")
    tries[0].close()
    assert newcomer.expect(CONNACK).reason == 0
    connack = tries[1].expect(CONNACK)
    assert (connack.reason, connack.resumed) == (0, True)
    assert [clients.attempt(node, "acme", "third").connack.reason for node in others] == [QUOTA_EXCEEDED] * 2


@pytest.mark.parametrize("quota", ["sessions", "subscriptions"])
def test_sessions_that_move_leave_the_last_room_to_a_newcomer(start_cluster, clients, quota):
    nodes, names = start_cluster(store="fjall").nodes, [f"roamer{number}" for number in range(4)]
    put(nodes[0], "acme", **{quota: len(names) + 1})
    for name in names:
        clients.connect(nodes[0], "acme", name, **persistent(V5)).subscribe("t", 1)

    def roam(name):
        for turn in range(1, 16):
            assert clients.connect(nodes[turn % 3], "acme", name, **persistent(V5)).connack.resumed

    with ThreadPoolExecutor(len(names)) as pool:
        roaming = [pool.submit(roam, name) for name in names]
        while not all(each.done() for each in roaming):
            # it replaces nothing, so it needs the room each time
            newcomer = clients.connect(nodes[0], "acme", unique("new"))
            newcomer.subscribe("t", 1)
            leave(newcomer)
        for each in roaming:
            each.result()
    newcomer = clients.connect(nodes[1], "acme", "last")
    newcomer.subscribe("t", 1)
    refused = clients.attempt(nodes[2], "acme", "more")
    if quota == "subscriptions":
        refused.send(subscribe(V5, 1, ("t", 0)))
        assert refused.expect(SUBACK).codes == [QUOTA_EXCEEDED]
    else:
        assert refused.connack.reason == QUOTA_EXCEEDED


def test_wills_exceed_the_queued_bytes_by_a_tenth_at_most(node, clients):
    put(node, "acme", queued_bytes=100_000)
    away = clients.connect(node, "acme", "away", **persistent(V5))
    away.subscribe("wills", 1)
    leave(away)
    for number in range(40):
        clients.connect(node, "acme", f"mortal{number}", will=will_of(V5, "wills", bytes(5000)), will_qos=1).reset()
    await_usage(node, "acme", connections=0)
    assert 20 <= len(received(clients.connect(node, "acme", "away", **persistent(V5)))) <= 22
