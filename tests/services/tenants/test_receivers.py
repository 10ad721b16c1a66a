# SPDX-License-Identifier: Apache-2.0
"""Back ends, bridges and webhooks, which serve one tenant or all."""

import contextlib
from collections import Counter

import pytest
import yaml

from harness import V5
from harness.backup import Operator
from harness.bridges.brokers import bridge, report, rule
from harness.login import bearer
from harness.servers.receiver import Receiver
from harness.tenants import NOT_AUTHORIZED, TENANTS, listeners, received
from harness.wire import SUBACK, opened, persistent, subscribe

USERS = {
    "back-end": {"password": "x", "acl": {"$tenants/#": 3, "$tenants/bolt/secret": 0, "#": 3}},
    "of-acme": {"password": "x", "acl": {"$tenants/acme/#": 1, "#": 3}},
    "plain": {"password": "x", "acl": {"#": 3, "+/#": 3}},
    "inside": {"password": "x", "acl": {"#": 3, "$tenants/#": 3}},
}


def test_only_an_explicit_rule_reaches_other_tenants(spawn, clients, tmp_path):
    operator, users = Operator(tmp_path), tmp_path / "users.yml"
    users.write_text(yaml.safe_dump({"password-hash": 0, "users": USERS}))
    settings = {"auth": {"way": 1, "datasource": "file", "conf-path": str(users)}, **operator.settings}
    node = spawn(listeners=listeners(), conf=yaml.safe_dump(settings))
    for name in TENANTS[1:]:
        bearer(node, operator.token).put(f"/api/v1/tenants/{name}")

    def log_in(tenant, user, **more):
        return clients.connect(node, tenant, user, username=user, password=b"x", **more)

    back_end, of_acme, plain = log_in(None, "back-end", **persistent(V5)), log_in(None, "of-acme"), log_in(None, "plain")
    devices = {tenant: log_in(tenant, "inside") for tenant in TENANTS[1:]}
    back_end.subscribe("$tenants/+/#", 1)
    of_acme.subscribe("$share/g/$tenants/acme/+")
    plain.subscribe("#")
    plain.send(subscribe(V5, plain.pid(), ("$tenants/#", 0)))
    assert plain.expect(SUBACK).codes == [NOT_AUTHORIZED]
    for tenant, device in devices.items():
        device.subscribe("command", 1)
        device.subscribe("$tenants/#")
        for topic in ("secret", "data"):
            device.publish(topic, tenant.encode(), qos=1)
    seen = {back_end.expect_message().topic for _ in range(3)}
    assert seen == {"$tenants/acme/secret", "$tenants/acme/data", "$tenants/bolt/data"}
    assert [of_acme.expect_message().topic for _ in range(2)] == ["$tenants/acme/secret", "$tenants/acme/data"]
    assert (received(back_end, "first"), received(of_acme, "second")) == ([], [])
    assert sorted(received(plain)) == [("first", b"end"), ("second", b"end")]
    assert of_acme.publish("$tenants/acme/command", b"forged", qos=1).reason == NOT_AUTHORIZED
    assert plain.publish("$tenants/acme/command", b"forged", qos=1).reason == NOT_AUTHORIZED
    publisher = clients.connect(node, None, "second", username="back-end", password=b"x")
    assert publisher.publish("$tenants/nobody/command", qos=1).reason >= 0x80
    assert publisher.publish("$tenants/acme/command", b"go", qos=1).reason == 0
    assert [received(device) for device in devices.values()] == [[("command", b"go")], []]
    assert back_end.expect_message().topic == "$tenants/acme/command"


@pytest.mark.parametrize(("tenant", "prefix"), [("acme", ""), ("*", "$tenants/acme/")])
def test_a_bridge_carries_the_topics_of_its_tenant(start_node, spawn, clients, tenant, prefix):
    remote = spawn()
    far = clients.enter_context(contextlib.closing(opened(remote)[0]))
    far.subscribe("out/#", 1)
    prefixes = {"local": prefix} if prefix else {}
    block = bridge(remote.port, rule("out/#", **prefixes), rule("in/#", "in", **prefixes), tenant=tenant)
    node = start_node(conf=yaml.safe_dump({"mqtt": {"bridges": [block]}}))
    report(node)
    wires = {name: clients.connect(node, name, "c") for name in (None, "bolt", "acme")}
    for name, wire in wires.items():
        wire.subscribe("in/#", 1)
        wire.publish("out/t", str(name).encode(), qos=1)
    message = far.expect_message()
    assert (message.topic, message.payload) == ("out/t", b"acme")
    far.publish("in/t", b"x", qos=1)
    assert wires["acme"].expect_message().topic == "in/t"
    assert [received(wire) for wire in wires.values()] == [[], [], []]


def test_a_webhook_gets_the_events_of_its_tenant(spawn, clients, tmp_path):
    operator = Operator(tmp_path)
    receivers = {name: clients.enter_context(contextlib.closing(Receiver().open())) for name in (None, "acme", "*")}
    keys = {"events": ["client.connected", "message.publish"], "topics": ["t"]}
    blocks = [
        receiver.webhook(name=f"hook{at}", **keys, **({"tenant": name} if name else {}))
        for at, (name, receiver) in enumerate(receivers.items())
    ]
    node = spawn(listeners=listeners(), shards=1, conf=yaml.safe_dump({"events": {"webhooks": blocks}, **operator.settings}))
    api = bearer(node, operator.token)
    for name in TENANTS[1:]:
        api.put(f"/api/v1/tenants/{name}")
    for tenant in ("bolt", "acme", None, "acme"):
        clients.connect(node, tenant, "c").publish("t", qos=1)
    for name, expected in ((None, [None]), ("acme", ["acme"] * 2), ("*", ["bolt", "acme", None, "acme"])):
        events = receivers[name].await_events(2 * len(expected))
        found = Counter((each.get("tenant"), each["clientid"], each.get("topic")) for each in events)
        assert found == Counter((tenant, "c", topic) for tenant in expected for topic in (None, "t"))
    assert [each["name"] for each in api.get("/api/v1/webhooks", tenant="acme")] == ["hook1"]
    api.request("DELETE", "/api/v1/dead-letters/messages", source="webhook/hook0", tenant="acme").expect(404)
