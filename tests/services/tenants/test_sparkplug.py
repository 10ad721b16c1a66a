# SPDX-License-Identifier: Apache-2.0
"""The copies of Sparkplug births: who gets them, who cannot write them, and that they stay in their tenant."""

import pytest
import yaml

from harness import V5, unique
from harness.http import Api
from harness.login import first_login
from harness.tenants import NOT_AUTHORIZED, TENANTS, received
from harness.wire import Wire, persistent, will_of

AWARE = "mqtt: {options: {sparkplug-aware: true}}"
COPIES = "$sparkplug/certificates/"
NODE, DEVICE = "spBv1.0/plant/NBIRTH/edge", "spBv1.0/plant/DBIRTH/edge/pump"


def retained_copies(client):
    client.subscribe(COPIES + "#", 1)
    return sorted(received(client, unique("marker/")))


def test_without_the_key_the_topics_are_ordinary(node, clients):
    client = clients.connect(node, None, "edge")
    client.publish(NODE, b"born", qos=1)
    client.publish(COPIES + "own", b"x", qos=1, retain=True)
    assert retained_copies(client) == [(COPIES + "own", b"x")]


def test_the_last_birth_is_retained_in_its_tenant_and_nothing_else_is(start_node, clients):
    node = start_node(conf=AWARE)
    for tenant in TENANTS:
        edge = clients.connect(node, tenant, "edge")
        for topic in (NODE, NODE, DEVICE, "spBv1.0/plant/NDATA/edge", "spBv1.0/plant/NBIRTH/edge/more"):
            edge.publish(topic, b"old")
        edge.publish(NODE, str(tenant).encode())
        edge.expect_alive()
    for tenant in TENANTS:
        host = clients.connect(node, tenant, "host")
        host.subscribe("spBv1.0/#")
        host.subscribe(COPIES + "#")
        copies = [host.expect_message() for _ in range(2)]
        assert {each.topic: each.payload for each in copies} == {COPIES + NODE: str(tenant).encode(), COPIES + DEVICE: b"old"}
        assert all(each.retain for each in copies)
        assert received(host) == []


@pytest.mark.parametrize("tenant", [None, "acme"])
def test_nobody_else_publishes_there(start_node, clients, tenant):
    node = start_node(conf=AWARE)
    client = clients.connect(node, tenant, "forger")
    assert client.publish(COPIES + NODE, b"forged", qos=1, retain=True).reason == NOT_AUTHORIZED
    assert clients.attempt(node, tenant, "will", will=will_of(V5, COPIES + NODE)).connack.reason == NOT_AUTHORIZED
    Api(node).request("POST", "/api/v1/mqtt/message", {"topic_name": COPIES + NODE, "payload": "x", "retain": True}).expect(400)
    assert retained_copies(client) == []


def test_a_birth_that_cannot_be_retained_removes_the_earlier_copy(start_node, clients):
    node = start_node(conf="mqtt: {options: {sparkplug-aware: true}, limits: {retained-bytes: 1000}}")
    client = clients.connect(node, None, "edge")
    for payload in (b"small", bytes(3000)):
        assert client.publish(NODE, payload, qos=1).reason < 0x80
    assert retained_copies(client) == []


def test_an_operator_deletes_a_copy(start_node, clients):
    node = start_node(conf=AWARE)
    client = clients.connect(node, None, "edge")
    client.publish(NODE, b"born", qos=1)
    assert retained_copies(client) == [(COPIES + NODE, b"born")]
    Api(node).delete(f"/api/v1/mqtt/retained/{COPIES}{NODE}")
    assert retained_copies(client) == []


def test_a_copy_needs_the_right_to_read_its_birth(spawn, tmp_path):
    rules = {
        "edge": {"spBv1.0/#": 3},
        "plant": {"$sparkplug/#": 1, "spBv1.0/plant/#": 1, "marker/+": 3},
        "copies": {"$sparkplug/#": 1, "marker/+": 3},
    }
    users = {name: {"password": "secret", "acl": acl} for name, acl in rules.items()}
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    node = spawn(conf=AWARE, arguments=["--auth-way=1", "--auth-ds=file", f"--auth-path={tmp_path / 'users.yml'}"])

    def log_in(name):
        client = Wire(node, V5)
        client.connect(name, username=name, password=b"secret", **persistent(V5))
        return client

    edge, live = log_in("edge"), [log_in(name) for name in ("plant", "copies")]
    assert [retained_copies(client) for client in live] == [[], []]
    for topic in ("spBv1.0/secret/NBIRTH/edge", NODE):
        edge.publish(topic, b"born", qos=1)
    assert live[0].expect_message().topic == COPIES + NODE
    assert [retained_copies(client) for client in live] == [[(COPIES + NODE, b"born")], []]
    subscribers = first_login(node).get("/api/v1/topics/subscribers", topic=COPIES + NODE)["items"]
    assert {each["client_id"]: each["allowed"] for each in subscribers} == {"plant": True, "copies": False}
    for client in (edge, *live):
        client.close()


def test_a_node_that_stops_holds_back_no_death_certificate_and_its_births_are_on_every_node(start_cluster, clients):
    cluster = start_cluster(mqtt={"options": {"sparkplug-aware": True}})
    first, second, stopping = cluster.nodes
    host = clients.connect(first, "acme", "host")
    host.subscribe("#", 1)
    death = "spBv1.0/plant/NDEATH/edge"
    for name, topic, settings in [("other", "status", {}), ("edge", death, {}), ("kept", death + "2", persistent(V5))]:
        client = clients.connect(stopping, "acme", name, will=will_of(V5, topic), will_qos=1, **settings)
        client.subscribe("commands")
    client.publish(NODE, b"born", qos=1)
    assert host.expect_message().topic == NODE
    stopping.stop()
    assert sorted(host.expect_message().topic for _ in range(2)) == [death, death + "2"]
    assert received(host) == []
    assert retained_copies(clients.connect(second, "acme", "late")) == [(COPIES + NODE, b"born")]
