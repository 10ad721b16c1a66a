# SPDX-License-Identifier: Apache-2.0
"""One tenant's trouble makes only that tenant wait, and nothing of it reaches another."""

import contextlib
import socket
import threading
import time

import pytest
import yaml

from harness import V5, unique
from harness.backup import Operator
from harness.bridges.brokers import bridge, report, rule
from harness.http import Api
from harness.login import bearer
from harness.problems import LETTERS, letters
from harness.servers.receiver import Receiver
from harness.servers.redis import store_flags
from harness.sessions import HASTY, leave
from harness.tenants import TENANTS, Clients, listeners, put, received
from harness.waiting import until
from harness.wire import disconnect, opened, persistent, properties, publish, will_of
from services.tenants.test_deletion import operator, settings  # noqa: F401

BACK_END, INSIDE = ({"username": name, "password": b"x"} for name in ("back-end", "inside"))


@pytest.mark.parametrize("quota", [{"messages_per_second": 5}, {"bytes_per_second": 1000}], ids=["messages", "bytes"])
@pytest.mark.parametrize("closes", [True, False])
def test_a_device_that_publishes_and_leaves_at_the_rate_loses_nothing(node, clients, quota, closes):
    put(node, "acme", **quota)
    listener = clients.connect(node, "acme", "listener")
    for topic in ("reading", "will"):
        listener.subscribe(topic)
    for number in range(10):
        clients.connect(node, "acme", f"flood{number}").send(publish(V5, "noise", bytes(4000)) * 5)
    until(lambda: node.metric("corqtt_tenant_quota_reached_total"), bool, "the tenant is at its rate")
    device = clients.connect(node, "acme", "device", will=will_of(V5, "will", b"x"))
    device.send(publish(V5, "reading", b"21") + disconnect(V5))
    if closes:
        device.socket.shutdown(socket.SHUT_WR)
    clients.connect(node, "acme", "device")
    put(node, "acme", **dict.fromkeys(quota, 0))
    assert received(listener) == [("reading", b"21")]


def test_a_device_whose_disconnect_is_still_unread_loses_nothing(node, clients):
    put(node, "acme", messages_per_second=1)
    listener = clients.connect(node, "acme", "listener")
    for topic in ("reading", "will"):
        listener.subscribe(topic)
    device = clients.connect(node, "acme", "device", will=will_of(V5, "will", b"x"))
    device.send(publish(V5, "reading", b"21") * 4)
    until(lambda: node.metric("corqtt_tenant_quota_reached_total"), bool, "the tenant is at its rate")
    device.send(disconnect(V5))
    device.socket.shutdown(socket.SHUT_WR)
    clients.connect(node, "acme", "device")
    put(node, "acme", messages_per_second=0)
    assert received(listener) == [("reading", b"21")] * 4


def test_a_change_that_only_a_tenant_could_mean_is_no_success(node, clients):
    clients.connect(node, "bolt", "pump").publish("state", b"on", qos=1, retain=True)
    api, path = Api(node), "/api/v1/mqtt/retained/state"
    assert [api.request("DELETE", path, **query).status for query in ({}, {"tenant": "acme"}, {"tenant": "bolt"})] == [
        404,
        404,
        200,
    ]
    assert api.request("POST", "/api/v1/mqtt/blacklist/pump").status == 409


def test_the_retries_of_a_suspended_tenant_leave_the_connect_rate_to_the_others(spawn, clients, operator, tmp_path):  # noqa: F811
    users = {name: {"password": "x", "tenant": name} for name in TENANTS[1:]}
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    auth = {"way": 1, "datasource": "file", "conf-path": str(tmp_path / "users.yml")}
    more = {"auth": auth, "mqtt": {"limits": {"connect-rate": 20}}, **operator.settings}
    node = spawn(listeners=listeners(), conf=yaml.safe_dump(more))
    put(node, "acme", "suspended", token=operator.token)
    put(node, "bolt", token=operator.token)
    attempts, stop = [], threading.Event()

    def log_in(name):
        with Clients() as own:
            return own.attempt(node, None, unique("c"), username=name, password=b"x").connack.reason

    def retry():
        while not stop.wait(0.005):
            attempts.append(log_in("acme"))

    (thread := threading.Thread(target=retry)).start()
    clients.callback(thread.join)
    clients.callback(stop.set)
    until(lambda: attempts.count(0x9F), (100).__le__, "acme is above the rate")
    reasons = []
    for _ in range(30):
        # half of the rate
        time.sleep(0.1)
        reasons.append(log_in("bolt"))
    assert reasons.count(0) >= 28


def test_a_shared_bridge_sets_aside_the_commands_of_a_full_tenant(spawn, clients, operator):  # noqa: F811
    remote = spawn()
    block = bridge(remote.port, rule("+/command", "in", local="$tenants/"), tenant="*")
    node = spawn(listeners=listeners(), conf=yaml.safe_dump({"mqtt": {"bridges": [block]}, **operator.settings}))
    put(node, "acme", queued_bytes=10_000, token=operator.token)
    put(node, "bolt", token=operator.token)
    report(node)
    sleeper, device = clients.connect(node, "acme", "c", **persistent(V5)), clients.connect(node, "bolt", "c")
    for wire in (sleeper, device):
        wire.subscribe("command", 1)
    leave(sleeper)
    far, commands = clients.enter_context(contextlib.closing(opened(remote)[0])), [b"%1000d" % number for number in range(50)]
    for command in commands:
        for name in TENANTS[1:]:
            far.publish(f"{name}/command", command, qos=1)
        assert device.expect_message().payload == command
    api = bearer(node, operator.token)
    queued = api.get("/api/v1/mqtt/clients/c", tenant="acme")["queue"]
    until(lambda: [each["bytes"] for each in letters(api, "bridge/hub")], commands[queued:].__eq__, "the rest is set aside")
    put(node, "acme", queued_bytes=0, token=operator.token)
    outsider = clients.connect(node, None, "outsider")
    outsider.subscribe("$tenants/#")
    assert api.post("/api/v1/dead-letters/resend", source="bridge/hub")["sent"] == len(commands) - queued
    sleeper = clients.connect(node, "acme", "c", **persistent(V5))
    assert [sleeper.expect_message().payload for _ in commands] == commands
    assert received(outsider) == []


@pytest.mark.parametrize("batch", [1, 50])
def test_a_shared_webhook_goes_on_while_all_clients_of_one_tenant_fail(start_node, clients, batch):
    receiver = clients.enter_context(contextlib.closing(Receiver().open()))
    receiver.answer = lambda request: 500 if any(event["tenant"] == "acme" for event in request.events) else 200
    webhook = receiver.webhook(events=["message.publish"], tenant="*", batch=batch)
    node = start_node(conf=yaml.safe_dump({"events": {"webhooks": [webhook]}}))
    for number in range(400):
        with Clients() as own:
            own.connect(node, "acme", f"c{number}").publish("t", qos=1)
    device = clients.connect(node, "bolt", "c")
    for count in range(1, 4):
        device.publish("t", qos=1)
        receiver.await_events(count)
    receiver.answer = lambda _request: 200
    receiver.await_events(403)


@pytest.mark.parametrize("restarts", [False, True])
def test_the_backlog_of_a_webhook_does_not_go_to_its_next_tenant(spawn, clients, tmp_path, restarts):
    admin, former, later = Operator(tmp_path), Receiver(), clients.enter_context(contextlib.closing(Receiver().open()))

    def settings_of(receiver, tenant):
        webhook = receiver.webhook(events=["message.publish"], tenant=tenant)
        return {"events": {"webhooks": [webhook]}, **admin.settings}

    flags = store_flags("redb", tmp_path / "store")
    node = spawn(listeners=listeners(), conf=yaml.safe_dump(settings_of(former, "acme")), arguments=flags)

    def change(receiver, tenant):
        node.conf.write_text(yaml.safe_dump(yaml.safe_load(node.conf.read_text()) | settings_of(receiver, tenant)))
        mark = node.log_mark()
        node.reload()
        node.await_line("read again", "of=events", since=mark)

    put(node, "acme", token=admin.token)
    for _ in range(5):
        clients.connect(node, "acme", unique("c")).publish("t", b"secret", qos=1)
    if restarts:
        node.stop()
        node = spawn(listeners=listeners(), conf=yaml.safe_dump(settings_of(later, "bolt")), arguments=flags)
    else:
        change(later, "bolt")
    put(node, "bolt", token=admin.token)
    clients.connect(node, "bolt", "c").publish("t", qos=1)
    api = bearer(node, admin.token)
    until(lambda: len(letters(api, "webhook/backend")), (5).__eq__, "the backlog is set aside")
    api.post(f"{LETTERS}/resend", source="webhook/backend")
    assert [event["tenant"] for event in later.await_events(1)] == ["bolt"]
    change(clients.enter_context(contextlib.closing(former.open())), "acme")
    api.post(f"{LETTERS}/resend", source="webhook/backend")
    former.await_events(5)


def test_an_answer_at_the_response_topic_reaches_only_the_asker(spawn, clients, operator, settings):  # noqa: F811
    node = spawn(listeners=listeners(), conf=yaml.safe_dump(settings))
    for name in TENANTS[1:]:
        put(node, name, token=operator.token)
    back_end = clients.connect(node, None, "back-end", **BACK_END)
    back_end.subscribe("$tenants/+/request", 1)
    wires = {name: clients.connect(node, name, "c", username="inside" if name else "plain", password=b"x") for name in TENANTS}
    # the `#` of plain grants no topic that begins with `$`
    for topic, subscribers in (("reply", TENANTS), ("$tenants/bolt/reply", TENANTS[1:])):
        for name in subscribers:
            wires[name].subscribe(topic)
        wires["acme"].publish("request", qos=1, block=properties(response_topic=topic, correlation_data=b"7"))
        request = back_end.expect_message()
        assert request.properties["correlation_data"] == b"7"
        back_end.publish(request.properties["response_topic"], b"answer", qos=1)
        assert [received(wire) for wire in wires.values()] == [[], [(topic, b"answer")], []]

    back_end.subscribe("request")
    wires[None].publish("request", qos=1, block=properties(response_topic="$tenants/bolt/reply", correlation_data=b"7"))
    assert back_end.expect_message().properties == {"correlation_data": b"7"}

    back_end.subscribe("$tenants/acme/result")
    back_end.publish("$tenants/acme/reply", qos=1, block=properties(response_topic="$tenants/acme/result"))
    wires["acme"].publish(wires["acme"].expect_message().properties["response_topic"], b"done")
    assert back_end.expect_message().topic == "$tenants/acme/result"


@pytest.mark.full
def test_a_will_from_a_dead_node_does_not_outlive_its_tenant(start_cluster, clients, operator, settings):  # noqa: F811
    cluster = start_cluster(cluster=HASTY | {"dead-node-timeout": "8s"}, more=settings, token=operator.token)
    first, _, last = cluster.nodes
    back_end = clients.connect(first, None, "back-end", **BACK_END)
    back_end.subscribe("$tenants/+/will", 1)
    for name in TENANTS[1:]:
        will = {"will": will_of(V5, "will", b"x", properties(will_delay=4)), "will_qos": 1}
        clients.connect(last, name, "c", **INSIDE, **will, **persistent(V5)).subscribe("t")
    last.kill()
    api = bearer(first, operator.token)
    until(lambda: api.request("DELETE", "/api/v1/tenants/acme").status, (503).__ne__, "acme is deleted")
    api.put("/api/v1/tenants/acme")
    assert back_end.receive(60).topic == "$tenants/bolt/will"
    until(lambda: api.get("/api/v1/tenants/bolt")["usage"]["sessions"], (1).__eq__, "the node is adopted")
    assert received(back_end) == []


def test_further_clients_of_a_tenant_whose_requests_hang_hold_nobody_up(start_node, clients):
    receiver = clients.enter_context(contextlib.closing(Receiver().open()))
    receiver.answer = lambda request: None if request.events[0]["tenant"] == "acme" else 200
    webhook = receiver.webhook(events=["message.publish"], tenant="*", timeout="2s")
    node = start_node(conf=yaml.safe_dump({"events": {"webhooks": [webhook]}}))
    device = clients.connect(node, "bolt", "c")
    for count in (1, 2):
        clients.connect(node, "acme", f"c{count}").publish(f"t{count}", qos=1)
        # only an event that arrives after the hanging request has begun shows that the receiver works
        until(lambda: receiver.requests, bool, "acme's first request hangs")
        device.publish("t", qos=1)
        until(lambda: node.metric("corqtt_webhook_waiting_clients"), count.__eq__, "that client waits aside")
    # a client that is tried among the others moves only after two timeouts
    assert sum(request.events[0]["topic"] == "t2" for request in receiver.requests) <= 1
    receiver.await_events(2)
    receiver.answer = lambda _request: 200
    receiver.await_events(4)
