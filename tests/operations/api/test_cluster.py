# SPDX-License-Identifier: Apache-2.0
"""The routes on three nodes."""

import json

import pytest

from harness import V5, unique
from harness import wire as packets
from harness.cluster import running
from harness.http import CLUSTER, MQTT, Api
from harness.sessions import admitted, sleeper
from harness.waiting import until
from operations.api.routes import events

NAMES = ["node1", "node2", "node3"]


def settled(api, method, path, body=None, **query):
    """The first answer that is no 503: on a loaded machine a node may be without a lease for a moment."""
    return until(lambda: api.request(method, path, body, **query), lambda answer: answer.status != 503, f"{path} answers")


def complete(api, path, **query):
    """The first envelope in which every node has answered."""
    return until(lambda: api.get(path, **query), lambda items: not any(item["err"] for item in items), f"all answer {path}")


def await_member(api, name, **fields):
    def member():
        return next((each for each in api.get("/cluster/ms") if each["name"] == name), {})

    return until(member, lambda found: fields.items() <= found.items(), f"{name} has {fields}")


def await_links(api):
    def states():
        return [link["state"] for node in api.get(f"{CLUSTER}/links") for link in node["links"]]

    until(states, lambda found: found == ["up"] * 6, "all links are up")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("api"), store="memory", more={"comqtt-api": True}) as found:
        found.await_ready()
        await_links(Api(found.nodes[0]))
        yield found


@pytest.fixture
def first(cluster):
    return Api(cluster.nodes[0])


def test_clients_of_all_nodes_are_listed_found_and_disconnected(cluster, first):
    prefix = unique()
    clients = [admitted(node, V5, f"{prefix}{at}{number}")[0] for at, node in enumerate(cluster.nodes) for number in range(3)]
    answer = first.request("GET", f"{CLUSTER}/clients", search=prefix)
    whole = answer.expect(200)
    assert [each["node"] for each in whole] == sorted(NAMES * 3)
    assert (answer.headers["X-Total-Count"], answer.headers["X-Missing-Nodes"]) == ("9", "")
    pages = [first.get(f"{CLUSTER}/clients", search=prefix, page=page, page_size=4) for page in (1, 2, 3)]
    assert [each["id"] for page in pages for each in page] == [each["id"] for each in whole]
    assert first.get(f"{MQTT}/clients", search=prefix)["total"] == 3

    name = f"{prefix}22"
    *others, owner = first.get(f"{CLUSTER}/clients/{name}")
    assert all(other["data"] == "" and other["err"] for other in others)
    assert (owner["node"], owner["id"], json.loads(owner["data"])["id"]) == ("node3", name, name)
    # `admitted` may have been refused before it got in, and refusals are listed too.
    refusals = first.get(f"{CLUSTER}/disconnects", search=name)
    assert first.post(f"{MQTT}/clients/{name}/disconnect") == {"id": name}
    assert clients[-1].expect(packets.DISCONNECT).reason == 0x98
    assert [each["node"] for each in first.get(f"{CLUSTER}/disconnects", search=name) if each not in refusals] == ["node3"]
    for client in clients:
        client.close()


def test_a_message_is_answered_when_another_node_has_it_and_a_session_can_be_ended(cluster, first):
    topic, third = unique(), Api(cluster.nodes[2])
    name = sleeper(cluster.nodes[2], topic)
    listed = {each["node"]: each["data"] for each in first.get(f"{CLUSTER}/subscriptions")}
    assert [node for node in NAMES if {"filter": topic, "count": 1} in listed[node]] == ["node3"]
    assert first.get(f"{MQTT}/subscriptions/page", search=topic)["total"] == 0
    assert [each["subscriber_count"] for each in complete(first, f"{CLUSTER}/topics", root=topic)] == [0, 0, 1]
    settled(first, "POST", f"{MQTT}/message", {"topic_name": topic, "qos": 1}).expect(200)
    until(lambda: third.get(f"{MQTT}/clients/{name}")["queue"], lambda queue: queue == 1, "it is queued")
    path = f"{CLUSTER}/clients/{name}/session"
    ended = until(lambda: first.request("DELETE", path), lambda answer: answer.status not in (409, 503), "it ends")
    assert ended.expect(200) == {"id": name}
    settled(first, "DELETE", path).expect(404)
    client, connack = admitted(cluster.nodes[1], V5, name)
    assert connack.body[0] == 0
    client.close()


def test_a_retained_message_is_listed_once_and_removed_everywhere(cluster, first):
    topic, apis = unique(), [Api(node) for node in cluster.nodes]

    def await_total(total):
        for api in apis:
            until(lambda api=api: api.get(f"{MQTT}/retained", search=topic)["total"], total.__eq__, f"{total} are retained")

    settled(apis[1], "POST", f"{MQTT}/message", {"topic_name": topic, "payload": "x", "retain": True, "qos": 1}).expect(200)
    await_total(1)
    for paging in ({}, {"page": 1}):
        assert [each["topic"] for each in first.get(f"{CLUSTER}/retained", search=topic, **paging)] == [topic]
    settled(apis[2], "DELETE", f"{MQTT}/retained/{topic}").expect(200)
    await_total(0)


def test_a_ban_holds_on_all_nodes(cluster, first):
    name = unique()
    client, _ = admitted(cluster.nodes[1], V5, name)
    assert [json.loads(each["data"]) for each in first.post(f"{CLUSTER}/blacklist/{name}")] == [name] * 3
    assert client.expect(packets.DISCONNECT).reason == 0x98
    assert all(name in Api(node).get(f"{MQTT}/blacklist") for node in cluster.nodes)
    assert [each["err"] for each in first.delete(f"{CLUSTER}/blacklist/{name}")] == [""] * 3
    assert not any(name in Api(node).get(f"{MQTT}/blacklist") for node in cluster.nodes)
    client.close()


def test_a_ban_and_its_end_in_quick_succession_keep_their_order(cluster, first):
    name = unique()
    for _ in range(25):
        for method, is_banned in (("POST", True), ("DELETE", False)):
            assert [each["err"] for each in first.request(method, f"{CLUSTER}/blacklist/{name}").expect(200)] == [""] * 3
            assert [name in Api(node).get(f"{MQTT}/blacklist") for node in cluster.nodes] == [is_banned] * 3


def test_a_live_subscription_sees_other_nodes(cluster, first):
    topic = unique()
    client, _ = admitted(cluster.nodes[2], V5, unique())
    with events(first, topic) as stream:
        client.publish(topic, b"far", qos=1)
        assert next(stream)[1]["payload"] == "far"
    client.close()


def test_comqtt_api_gives_comqtts_answers(first):
    assert first.get("/api/v1/node/config")["node-name"] == "node1"
    assert all(isinstance(json.loads(each["data"]), int) for each in complete(first, f"{CLUSTER}/stat/online"))
    assert all(json.loads(each["data"])["version"] == each["version"] for each in complete(first, f"{CLUSTER}/stat/overall"))


def test_a_drained_node_is_shown_as_draining(first):
    for action, is_draining in (("drain", True), ("undrain", False)):
        assert settled(first, "POST", f"/api/v1/node/node2/{action}").expect(200) == {"node": "node2", "drained": is_draining}
        await_member(first, "node2", draining=is_draining)


@pytest.mark.parametrize("route", ["nodes", "peers"])
def test_joining_checks_its_input_and_reports_failure(cluster, first, route):
    known = {"name": "node2", "addr": f"127.0.0.1:{cluster.ports[1]['bind-port']}"}
    assert settled(first, "POST", f"{CLUSTER}/{route}", known).expect(200) == known
    for wrong in ("n", "node3"):
        refused = first.request("POST", f"{CLUSTER}/nodes", known | {"name": wrong}).expect(409)
        assert f"is named node2, not {wrong}" in refused["detail"]
    for bad in ({}, {"name": "n"}, {"addr": known["addr"]}, {"name": "n", "addr": "no-port"}):
        first.request("POST", f"{CLUSTER}/{route}", bad).expect(400)
    first.request("POST", f"{CLUSTER}/{route}", {"name": "n", "addr": f"127.0.0.1:{cluster.ports[3]['bind-port']}"}).expect(503)


def test_a_node_leaves_with_its_sessions_when_another_node_is_asked(tmp_path):
    with running(tmp_path) as cluster:
        cluster.await_ready()
        first = Api(cluster.nodes[0])
        await_links(first)
        name = sleeper(cluster.nodes[2], "moved")
        settled(first, "DELETE", "/api/v1/node/node3").expect(409)
        assert settled(first, "DELETE", "/api/v1/node/node3", leave="true").expect(200) == "node3"
        assert cluster.nodes[2].wait() == 0
        until(lambda: len(first.get("/cluster/ms")), lambda count: count == 2, "node3 is no member")
        until(lambda: [each["id"] for each in first.get(f"{CLUSTER}/clients")], [name].__eq__, "its session has moved")
        assert settled(first, "DELETE", f"{CLUSTER}/peers/node2").expect(200) == "node2"
        assert cluster.nodes[1].wait() == 0


def test_a_killed_node_is_named_and_not_called_alive(tmp_path):
    with running(tmp_path, store="memory") as cluster:
        cluster.await_ready()
        first = Api(cluster.nodes[0])
        await_links(first)
        cluster.nodes[2].kill()
        assert await_member(first, "node3", addr=None, linked=False)["state"] != "alive"
        for listing in ("clients", "retained", "disconnects"):
            assert "node3" in first.request("GET", f"{CLUSTER}/{listing}").headers["X-Missing-Nodes"].split(",")
        for listing in ("subscriptions", "links", "topics"):
            assert first.get(f"{CLUSTER}/{listing}")[2]["err"]
        until(lambda: first.get(f"{CLUSTER}/stat/history")[2]["err"], lambda why: "start that node" in why, "a next step")
        assert "node3" in first.request("POST", f"{MQTT}/clients/unknown/disconnect").expect(503)["detail"]
