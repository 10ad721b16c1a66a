# SPDX-License-Identifier: Apache-2.0
"""What a deleted tenant leaves with back ends, bridges and webhooks."""

import contextlib
import json

import pytest
import yaml

from harness import V5
from harness.backup import Operator
from harness.bridges.brokers import bridge, rule
from harness.login import bearer
from harness.problems import LETTERS, letters
from harness.servers.receiver import Receiver
from harness.servers.redis import store_flags
from harness.sessions import leave
from harness.site import dropped
from harness.tenants import TENANTS, listeners, received
from harness.waiting import until
from harness.wire import persistent
from services.tenants.test_receivers import USERS

BACK_END = {"username": "back-end", "password": b"x", **persistent(V5)}


@pytest.fixture
def operator(tmp_path):
    return Operator(tmp_path)


@pytest.fixture
def settings(operator, tmp_path):
    users = tmp_path / "users.yml"
    users.write_text(yaml.safe_dump({"password-hash": 0, "users": USERS}))
    return {"auth": {"way": 1, "datasource": "file", "conf-path": str(users)}, **operator.settings}


def queued(api):
    return api.get("/api/v1/mqtt/clients/back-end")["queue"]


def test_a_back_end_gets_nothing_of_a_deleted_tenant_whose_name_is_used_again(spawn, clients, operator, settings):
    node = spawn(listeners=listeners(), conf=yaml.safe_dump(settings))
    api = bearer(node, operator.token)

    def publish(tenant, payload):
        api.put(f"/api/v1/tenants/{tenant}")
        clients.connect(node, tenant, "c", username="inside", password=b"x").publish("t", payload, qos=1)

    back_end = clients.connect(node, None, "back-end", **BACK_END)
    back_end.subscribe("$tenants/+/t", 1)
    leave(back_end)
    publish("acme", b"former")
    publish("bolt", b"other")
    api.delete("/api/v1/tenants/acme")
    publish("acme", b"later")
    assert received(clients.connect(node, None, "back-end", **BACK_END)) == [
        ("$tenants/bolt/t", b"other"),
        ("$tenants/acme/t", b"later"),
    ]


@pytest.mark.parametrize(("store", "is_killed"), [("memory", False), ("fjall", False), ("fjall", True), ("redb", True)])
def test_the_queue_of_an_offline_back_end_is_freed(spawn, clients, operator, settings, tmp_path, store, is_killed):
    flags = [] if store == "memory" else store_flags(store, tmp_path / "store")

    def start():
        node = spawn(listeners=listeners(), conf=yaml.safe_dump(settings), arguments=flags)
        return node, bearer(node, operator.token)

    node, api = start()
    back_end = clients.connect(node, None, "back-end", **BACK_END)
    back_end.subscribe("$tenants/+/t", 1)
    leave(back_end)
    devices, payloads = [], [b"%8000d" % number for number in range(300)]
    for name in TENANTS[1:]:
        api.put(f"/api/v1/tenants/{name}")
        devices.append(clients.connect(node, name, "c", username="inside", password=b"x"))
    for payload in payloads:
        for device in devices:
            assert device.publish("t", payload, qos=1).reason == 0
    assert queued(api) == 2 * len(payloads)

    api.delete("/api/v1/tenants/acme")
    if is_killed:
        node.kill()
        node, api = start()
    until(lambda: queued(api), len(payloads).__eq__, "only the other tenant's messages are left")
    if not is_killed:
        # the metrics are cached for 100 ms, also after the broker's own samples
        until(lambda: dropped([node], "tenant-deleted"), len(payloads).__eq__, "all are counted")
        assert node.metric("corqtt_messages_dropped_total") == len(payloads)
    if flags:
        node.stop()
        node, api = start()
        assert queued(api) == len(payloads)
    back_end = clients.connect(node, None, "back-end", **BACK_END)
    assert [(each.topic, each.payload) for each in (back_end.expect_message() for _ in payloads)] == [
        ("$tenants/bolt/t", payload) for payload in payloads
    ]
    assert received(back_end) == []


@pytest.mark.full
def test_what_an_outbox_brings_after_the_deletion_is_freed(start_cluster, clients, operator, settings):
    cluster = start_cluster(store="fjall", cluster={"replicas": 1}, more=settings | {"leave": "now"}, token=operator.token)
    api, (first, _, last) = bearer(cluster.nodes[0], operator.token), cluster.nodes
    back_end = clients.connect(last, None, "back-end", **BACK_END)
    back_end.subscribe("$tenants/+/t", 1)
    leave(back_end)
    devices = [clients.connect(first, name, "c", username="inside", password=b"x") for name in TENANTS[1:]]
    devices[1].publish("t", b"early", qos=1)
    last.stop()
    for _ in range(500):
        assert devices[0].publish("t", bytes(8000), qos=1).reason == 0
    devices[1].publish("t", b"late", qos=1)
    api.delete("/api/v1/tenants/acme")
    cluster.bring_back(2)
    cluster.await_ready()
    api = bearer(cluster.nodes[2], operator.token)
    until(lambda: cluster.nodes[2].metric("corqtt_messages_dropped_total"), (500).__eq__, "the messages are dropped")
    until(lambda: queued(api), (2).__eq__, "only the other tenant's messages are left")


def test_the_dead_letters_of_bridges_are_deleted(spawn, clients, operator):
    remote, small = spawn(), {"max-packet-size": 100}
    rules = [rule("t", local=f"$tenants/{name}/", remote=f"{name}/") for name in TENANTS[1:]]
    blocks = [bridge(remote.port, rule("t"), tenant=name, name=name, client_id=name) | small for name in TENANTS[1:]]
    blocks.append(bridge(remote.port, *rules, tenant="*") | small)
    node = spawn(listeners=listeners(), conf=yaml.safe_dump({"mqtt": {"bridges": blocks}, **operator.settings}))
    api = bearer(node, operator.token)

    def topics():
        return {of["source"]: sorted(each["topic"] for each in letters(api, of["source"])) for of in api.get(LETTERS)}

    for name in TENANTS[1:]:
        api.put(f"/api/v1/tenants/{name}")
        clients.connect(node, name, "c").publish("t", bytes(200), qos=1)
    before = {"bridge/acme": ["t"], "bridge/bolt": ["t"], "bridge/hub": ["acme/t", "bolt/t"]}
    until(topics, before.__eq__, "each message is a dead letter")
    api.delete("/api/v1/tenants/acme")
    assert topics() == {"bridge/bolt": ["t"], "bridge/hub": ["bolt/t"]}


def test_a_node_that_has_missed_the_deletion_deletes_its_dead_letters(start_cluster, clients, operator):
    receiver = clients.enter_context(contextlib.closing(Receiver().open()))
    receiver.answer = lambda request: 400 if any(event["topic"] == "bad" for event in request.events) else 200
    webhook = receiver.webhook(events=["message.publish"], tenant="*")
    # no other node may adopt the letters meanwhile
    cluster = start_cluster(cluster={"dead-node-timeout": "5m"}, more={"events": {"webhooks": [webhook]}, **operator.settings})
    api = bearer(cluster.nodes[0], operator.token)

    def tenants():
        found = letters(api, "webhook/backend", node="node3")
        return [json.loads(letter["bytes"]).get("tenant") for letter in found]

    def refuse(tenant):
        count, device = len(tenants()), clients.connect(cluster.nodes[2], tenant, "c")
        for topic in ("bad", "good"):
            device.publish(topic, qos=1)
        until(tenants, lambda found: len(found) > count, "the event is a dead letter")

    for tenant in TENANTS:
        refuse(tenant)
    cluster.nodes[2].stop()
    assert api.delete("/api/v1/tenants/acme")["missing_nodes"] == ["node3"]
    api.put("/api/v1/tenants/acme")
    cluster.bring_back(2)
    cluster.await_ready()
    until(tenants, [None, "bolt"].__eq__, "the former tenant's letter is gone")
    refuse("acme")
    api.delete("/api/v1/tenants/bolt")
    assert tenants() == [None, "acme"]


@pytest.mark.parametrize("store", ["memory", "fjall"])
def test_the_queues_of_its_own_sessions_count_as_those_of_a_deleted_tenant(spawn, clients, operator, settings, tmp_path, store):
    flags = [] if store == "memory" else store_flags(store, tmp_path / "store")
    node = spawn(listeners=listeners(), conf=yaml.safe_dump(settings), arguments=flags)
    api, name, login = bearer(node, operator.token), TENANTS[1], {"username": "inside", "password": b"x"}
    api.put(f"/api/v1/tenants/{name}")
    away = clients.connect(node, name, "away", **BACK_END | login)
    away.subscribe("t", 1)
    leave(away)
    device = clients.connect(node, name, "device", **login)
    for _ in range(300):
        device.publish("t", bytes(8000), qos=1)
    api.delete(f"/api/v1/tenants/{name}")
    until(lambda: dropped([node], "tenant-deleted"), (300).__eq__, "all are counted")
    assert node.metric("corqtt_messages_dropped_total") == 300
