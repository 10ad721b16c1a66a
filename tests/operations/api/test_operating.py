# SPDX-License-Identifier: Apache-2.0
"""An operator finds out what is wrong on three nodes: diagnosis, traces, rankings, subscribers and bans."""

import base64
import json

import pytest

from harness import V5, V311, unique
from harness import wire as packets
from harness.auth.plant import SECRET, Devices, publish_numbered, refused_subscription, settings
from harness.cluster import running
from harness.http import CLUSTER, MQTT
from harness.login import bearer
from harness.sessions import leave
from harness.waiting import until
from operations.api.routes import events, publish

CLIENT, TRACES, BANS = "/api/v1/client", "/api/v1/traces", "/api/v1/bans"
CLEAN = {"clean": True, "block": None}


@pytest.fixture(scope="module")
def plant(tmp_path_factory):
    directory = tmp_path_factory.mktemp("operating")
    blocks, token = settings(directory)
    with running(directory, store="redb", more=blocks) as cluster:
        cluster.await_ready()
        yield cluster, token


@pytest.fixture
def nodes(plant):
    return plant[0].nodes


@pytest.fixture
def admin(plant, nodes):
    return bearer(nodes[0], plant[1])


@pytest.fixture
def devices():
    with Devices() as made:
        yield made


@pytest.fixture
def topic():
    return f"plant/{unique()}"


@pytest.fixture
def trace(admin):
    """Starts a trace, and returns its path."""
    paths = []

    def start(**order):
        started = admin.post(TRACES, order)
        paths.append(f"{TRACES}/{started['id']}")
        assert (started["running"], started["missing_nodes"]) == (True, [])
        return paths[-1]

    yield start
    for path in paths:
        admin.delete(path)
        admin.request("GET", f"{path}/events").expect(404)


def download(admin, path):
    return [json.loads(line) for line in admin.request("GET", f"{path}/download").body.splitlines()]


def problems(admin, name):
    return {(of["kind"], of["reason"], of["count"], of["topic"], of["rule"]) for of in admin.get(CLIENT, id=name)["problems"]}


def test_drops_and_refusals_are_counted_with_their_last_topic_and_rule(admin, nodes, devices):
    name = unique()
    leave(devices.connect(nodes[1], name, "plant/+/secret", username="reader"))
    publisher = devices.connect(nodes[2], unique())
    publish_numbered(publisher, "plant/keys/secret", 3)
    reader = devices.connect(nodes[1], name, username="reader")
    publish_numbered(publisher, "plant/keys/secret", 4)
    refused_subscription(reader, "office/#")
    assert [reader.publish(f"plant/keys/{last}", qos=1).reason for last in "ab"] == [0x87] * 2
    assert problems(admin, name) == {
        ("dropped", "not-authorized", 7, "plant/keys/secret", "plant/keys/# (deny)"),
        ("subscription-refused", "not-authorized", 1, "office/#", "no rule matches"),
        ("publish-refused", "not-authorized", 2, "plant/keys/b", "plant/keys/# (deny)"),
    }
    found = admin.get(CLIENT, id=name)
    assert (found["verdict"], found["client"]["dropped"], found["client"]["refused"]) == ("error", 7, 3)


def test_the_counts_of_a_clean_client_outlive_its_sessions(admin, nodes, devices):
    name = unique()
    for _ in range(3):
        client = devices.connect(nodes[1], name, version=V311, clean=True)
        client.publish("office/door", qos=1)
        leave(client)
    assert problems(admin, name) == {("publish-refused", "not-authorized", 3, "office/door", "no rule matches")}
    devices.connect(nodes[1], name, **CLEAN)
    assert admin.get(CLIENT, id=name)["client"]["reconnects"] == 3


def test_the_verdict_follows_the_acknowledgements(admin, nodes, devices, topic):
    def verdict():
        return admin.get(CLIENT, id=name)["verdict"]

    name = unique()
    client = devices.connect(nodes[1], name, topic)
    publish(admin, topic, "on", qos=1)
    message = client.expect_message(acknowledge=False)
    assert verdict() != "ok"
    until(verdict, "error".__eq__, "the client counts as stuck")
    client.send(packets.ack(packets.PUBACK, message.pid))
    client.expect_alive()
    assert verdict() == "ok"


def test_a_client_that_is_thrown_out_again_and_again_is_not_ok(admin, nodes, devices):
    name = unique()
    for _ in range(2):
        client = devices.connect(nodes[1], name, **CLEAN)
        client.send(packets.connect(V5, name))
        client.expect_refused(0x82)
    devices.connect(nodes[1], name, **CLEAN).publish("plant/hello", qos=1)
    worst = admin.get(CLIENT, id=name)["findings"][0]
    assert (worst["cause"], "a second CONNECT" in worst["text"]) == ("unstable", True)


def test_a_trace_follows_a_client_across_nodes_without_its_secrets(admin, nodes, devices, trace, topic):
    name = unique()
    path = trace(client_id=name)
    block = packets.properties(("user_property", ("key", SECRET)), auth_method="none", auth_data=SECRET)
    assert devices.attempt(nodes[0], name, block=block)[1] == 0x8C
    leave(devices.connect(nodes[1], name, topic))
    payload = bytes(range(256)) * 20
    devices.connect(nodes[0], unique()).publish(topic, payload, qos=1)
    client = devices.connect(nodes[2], name)
    client.expect_message()
    client.publish("office/door", qos=1)
    recorded = download(admin, path)
    assert [[of["event"] for of in recorded if of["node"] == f"node{number}"] for number in (1, 2, 3)] == [
        ["CONNECT", "CONNACK", "connection-refused"],
        ["CONNECT", "CONNACK", "SUBSCRIBE", "subscribed", "SUBACK", "DISCONNECT", "disconnected", "queued"],
        ["CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBLISH", "publish-refused", "PUBACK"],
    ]
    sent = next(of for of in recorded if of["event"] == "PUBLISH")
    assert (sent["topic"], base64.b64decode(sent["payload_base64"]), sent["payload_bytes"]) == (topic, payload[:1024], 5120)
    assert SECRET.decode() not in json.dumps(recorded)
    assert recorded == sorted(recorded, key=lambda of: of["time"])

    cursor = admin.get(f"{path}/events")["cursor"]
    client.expect_alive()
    admin.post(f"{path}/stop")
    client.expect_alive()
    assert [of["event"] for of in admin.get(f"{path}/events", cursor=cursor)["items"]] == ["PINGREQ", "PINGRESP"]


def test_a_trace_of_a_topic_has_each_packet_once_also_behind_a_full_socket_and_an_alias(admin, nodes, devices, trace, topic):
    path = trace(topic=f"{topic}/a/#", payload_bytes=8)
    slow = devices.connect(nodes[1], unique(), f"{topic}/#", block=packets.properties(session_expiry=60, topic_alias_maximum=5))
    publisher = devices.connect(nodes[2], unique())
    for level, size in (("a", 0), ("a", 30_000), ("b", 0)):
        publish_numbered(publisher, f"{topic}/{level}", 200, size)
    for _ in range(600):
        slow.expect_message()
    slow.expect_alive()
    recorded = download(admin, path)
    for kind in ("received", "sent"):
        assert [int(of["payload"]) for of in recorded if (of["kind"], of["event"]) == (kind, "PUBLISH")] == [*range(200)] * 2
        assert sum((of["kind"], of["event"]) == (kind, "PUBACK") for of in recorded) == 400


def test_traces_are_bounded_in_size_time_and_number(admin, nodes, devices, trace, topic):
    small, _, other = trace(username="device", max_bytes=2000), trace(client_id="x", seconds=1), trace(address="192.0.2.0/24")
    publish_numbered(devices.connect(nodes[1], unique()), topic, 100)
    *recorded, last = download(admin, small)
    assert (0 < len(recorded) < 40, last["kind"], last["full"], download(admin, other)) == (True, "gap", True, [])
    until(lambda: admin.get(TRACES)[1], lambda of: not of["running"], "the trace ends")
    for _ in range(5):
        trace(client_id="x")
    admin.request("POST", TRACES, {"client_id": "x"}).expect(409)
    for order in ({}, {"client": "x"}, {"topic": "a/#/b"}, {"address": "host"}, {"username": "x", "seconds": 10**6}):
        admin.request("POST", TRACES, order).expect(400)


def test_clients_are_sorted_and_filtered_and_topics_ranked(admin, nodes, devices, topic):
    def listed(**query):
        return "".join(of["id"].removeprefix(prefix) for of in admin.get(f"{CLUSTER}/clients", search=prefix, **query))

    def flood():
        publish_numbered(flooder, topic, 200)
        return listed(sort="received_rate")[0], admin.get("/api/v1/topics/busiest")[0]["topic"]

    prefix = unique()
    devices.connect(nodes[0], f"{prefix}a")
    leave(devices.connect(nodes[1], f"{prefix}b", topic))
    flooder = devices.connect(nodes[2], f"{prefix}c")
    until(flood, ("c", topic).__eq__, "the flooder and its topic come first")
    assert (listed(sort="queue"), listed(sort="bytes"), listed(sort="bytes", page=2, page_size=2)) == ("bac", "cba", "a")
    assert (listed(state="offline"), listed(state="online", node="node3")) == ("b", "c")
    assert (listed(address="127.0.0.0/8"), listed(address="10.0.0.0/8")) == ("abc", "")
    admin.request("GET", f"{CLUSTER}/clients", sort="size").expect(400)
    assert admin.get(f"{CLIENT}/queue", id=f"{prefix}b")["items"][0]["payload"] == "0"
    assert admin.delete(f"{CLIENT}/queue", id=f"{prefix}b")["purged"] >= 200


def test_subscribers_of_a_topic_come_with_their_state_and_rule(admin, nodes, devices):
    level = unique()
    devices.connect(nodes[0], unique(), f"$share/g/plant/keys/{level}")
    devices.connect(nodes[1], unique(), f"plant/+/{level}", username="reader")
    leave(devices.connect(nodes[2], unique(), f"plant/+/{level}/#", username="reader"))
    devices.connect(nodes[2], unique(), f"plant/other/{level}")
    found = admin.get("/api/v1/topics/subscribers", topic=f"plant/keys/{level}")["items"]
    assert [(of["node"], of["online"], of["allowed"], of["rule"]) for of in found] == [
        ("node1", True, True, "plant/# (read and write)"),
        ("node2", True, False, "plant/keys/# (deny)"),
        ("node3", False, False, "the rule for plant/keys/# forbids it"),
    ]


def test_a_live_message_names_a_publisher_that_has_gone(admin, nodes, devices, topic):
    name = unique()
    with events(admin, topic) as stream:
        devices.connect(nodes[2], name, **CLEAN).send(packets.publish(V5, topic, b"\xff\x00"), packets.disconnect(V5))
        _, message = next(stream)
    assert (message["client_id"], message["payload_base64"]) == (name, "/wA=")


def test_a_ban_of_a_user_holds_on_all_nodes_until_it_expires(admin, nodes, devices):
    name, ban = unique(), {"kind": "username", "value": "leaver"}
    client, other = devices.connect(nodes[1], name, username="leaver"), devices.connect(nodes[1], unique())
    assert admin.post(BANS, {**ban, "reason": "contract ended"})["missing_nodes"] == []
    client.expect_refused(0x98)
    other.expect_alive()
    assert [devices.attempt(node, name, "leaver")[1] for node in nodes] == [0x8A] * 3
    assert "contract ended" in admin.get(CLIENT, id=name)["findings"][0]["text"]
    assert admin.get(f"{MQTT}/blacklist") == []
    admin.post(BANS, {**ban, "seconds": 1})
    until(lambda: admin.get(BANS)["total"], (0).__eq__, "the shorter ban has replaced the first, and expires")
    devices.connect(nodes[2], name, username="leaver")


def test_each_node_says_what_it_runs(admin, nodes):
    for node, system in zip(nodes, admin.get("/api/v1/system"), strict=True):
        assert f"{node.host}:{node.port}" in [of["address"] for of in system["listeners"]]
        assert (system["auth"]["up"], system["kafka"], system["settings"]["storage-way"]) == (True, None, "redb")
    assert admin.get("/api/v1/auth/acl") == [{"topic": "plant/#", "access": 3}]


def test_a_restarted_node_leaves_a_marked_gap_and_resumes_traces_and_bans(plant, admin, nodes, devices, trace, topic):
    name = unique()
    path = trace(client_id=name)
    admin.post(BANS, {"kind": "client_id", "value": name, "reason": "stolen"})
    with events(admin, topic) as stream:
        nodes[2].stop()
        assert next(stream) == ("gap", {"missing_nodes": ["node3"]})
        plant[0].bring_back(2)
        assert next(stream) == ("gap", {"missing_nodes": []})
    plant[0].await_votes()
    until(lambda: admin.get(TRACES)[0]["missing_nodes"], [].__eq__, "the node has the trace")
    assert devices.attempt(nodes[2], name)[1] == 0x8A
    first, *_, last = download(admin, path)
    assert (first["kind"], first["node"], last["detail"]) == ("gap", "node3", "broker: its client id is banned")
    admin.delete(f"{MQTT}/blacklist/{name}")
    assert admin.get(BANS)["items"] == []
