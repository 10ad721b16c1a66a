# SPDX-License-Identifier: Apache-2.0
"""The routes below /api/v1/mqtt on a single node."""

import contextlib
import json
import time
from datetime import datetime

import pytest

from harness import V5, V311, unique
from harness import wire as packets
from harness.http import CLUSTER, MQTT, Api, part
from harness.servers.redis import store_flags
from harness.waiting import until
from operations.api.routes import events, publish


def test_a_client_has_comqtts_fields(api, wire):
    name = unique("a/b #")
    client = wire(V311)
    client.connect(name, keep_alive=77, username="Ann", will=packets.will_of(V311, "gone", b"\xffbye"))
    client.subscribe("a/+", 1)
    found = api.get(f"{MQTT}/clients/{part(name)}")
    expected = {
        "id": name,
        "online": True,
        "username": "Ann",
        "topic_filters": ["a/+"],
        "subscriptions": [{"filter": "a/+", "qos": 1}],
        "protocol_version": 4,
        "session_clean": True,
        "will_topic_name": "gone",
        "will_payload": "\ufffdbye",
        "will_retain": False,
        "inflight_count": 0,
        "keepalive": 77,
        "queue": 0,
        "bytes_sent": 9,
        "last_disconnect": None,
    }
    assert {key: found[key] for key in expected} == expected
    assert found["bytes_received"] > len(name)
    assert abs(datetime.fromisoformat(found["connected_at"]).timestamp() - time.time()) < 600
    api.request("GET", f"{MQTT}/clients/{unique()}").expect(404)


def test_pages_of_clients_cover_a_search_once(api, wire):
    prefix = unique("Ü")
    names = {f"{prefix}-{number}" for number in range(25)}
    for name in names:
        wire(V5).connect(name)
    pages = [api.get(f"{MQTT}/clients", search=prefix.lower(), page=page, page_size=10) for page in (1, 2, 3, 4)]
    assert [(len(page["items"]), page["total"]) for page in pages] == [(10, 25), (10, 25), (5, 25), (0, 25)]
    assert {item["id"] for page in pages for item in page["items"]} == names


@pytest.mark.parametrize("page, size, expected", [("x", "-1", (1, 20)), ("0", "0", (1, 20)), (str(2**63), "101", (2**63, 100))])
def test_bad_paging_values_give_the_defaults(api, page, size, expected):
    for listing in ("clients", "retained", "subscriptions/page"):
        found = api.get(f"{MQTT}/{listing}", page=page, page_size=size)
        assert (found["page"], found["page_size"]) == expected


def test_a_disconnected_session_shows_its_queue_drops_and_reason(api, wire):
    name, client = unique(), wire(V5)
    client.connect(name, **packets.persistent(V5))
    client.subscribe(name, 1)
    assert api.post(f"{MQTT}/clients/{name}/disconnect") == {"id": name}
    assert client.expect(packets.DISCONNECT).reason == 0x98
    publish(api, name, "kept", qos=1)
    publish(api, name, "dropped")
    found = until(lambda: api.get(f"{MQTT}/clients/{name}"), lambda found: found["dropped"], "the drop is counted")
    assert (found["online"], found["queue"], found["dropped"]) == (False, 1, 1)
    assert "operator" in found["last_disconnect"]["reason"]
    assert [each["id"] for each in api.get(f"{MQTT}/disconnects", search=name)] == [name]
    assert api.post(f"{MQTT}/clients/{name}/disconnect") == {"id": name}
    api.request("POST", f"{MQTT}/clients/{unique()}/disconnect").expect(404)


def test_a_ban_disconnects_and_refuses_until_it_is_lifted(api, wire):
    name, client, again = unique(), wire(V5), wire(V5)
    client.connect(name)
    assert api.post(f"{MQTT}/blacklist/{name}") == name
    assert client.expect(packets.DISCONNECT).reason == 0x98
    assert name in api.get(f"{MQTT}/blacklist")
    again.send(packets.connect(V5, name))
    assert again.expect(packets.CONNACK).reason == 0x8A
    until(lambda: api.get(f"{MQTT}/disconnects", search=name), lambda found: len(found) == 2, "the refusal is listed")
    assert [api.delete(f"{MQTT}/blacklist/{name}") for _ in range(2)] == [name, name]
    assert name not in api.get(f"{MQTT}/blacklist")
    wire(V5).connect(name)


def test_subscriptions_are_counted_over_all_shards_as_list_and_tree(api, wire):
    root = unique()
    for number in range(8):
        client = wire(V5)
        client.connect()
        client.subscribe(f"{root}/a/+")
        if number < 3:
            client.subscribe(f"$share/g/{root}/a-b")
    publish(api, f"{root}/a", "x", retain=True)
    publish(api, f"{root}/z/y/x", "x", retain=True)
    expected = {f"{root}/a/+": 8, f"$share/g/{root}/a-b": 3}
    whole = [each for each in api.get(f"{MQTT}/subscriptions") if root in each["filter"]]
    for listed in (whole, api.get(f"{MQTT}/subscriptions/page", search=root.upper())["items"]):
        assert sorted((each["filter"], each["count"]) for each in listed) == sorted(expected.items())

    def outline(node):
        return (node["name"], node["subscriber_count"], node["has_retained"], [outline(each) for each in node.get("children", [])])

    below = [("a", 8, True, [("+", 8, False, [])]), ("a-b", 3, False, []), ("z", 0, False, [("y", 0, False, [("x", 0, True, [])])])]
    tree = api.get(f"{MQTT}/topics")
    assert tree["name"] == ""
    assert [outline(each) for each in tree["children"] if each["name"] == root] == [(root, 11, False, below)]
    cut = api.get(f"{MQTT}/topics", root=root, depth=1, limit=2)
    assert (outline(cut), cut["more"]) == ((root, 11, False, [("a", 8, True, []), ("a-b", 3, False, [])]), True)
    assert [(each["full_path"], each["has_children"]) for each in cut["children"]] == [(f"{root}/a", True), (f"{root}/a-b", False)]


def test_listings_of_many_steps_are_whole(spawn):
    broker, count = spawn(shards=2, level="info"), 6000
    api, (client, _) = Api(broker), packets.opened(broker)
    names = [f"many/{number:05}" for number in range(count)]
    client.send(*(packets.publish(V5, name, b"x", retain=True) for name in names))
    for first in range(0, count, 100):
        client.send(packets.subscribe(V5, client.pid(), *((f"{name}/+", 0) for name in names[first : first + 100])))
        client.expect(packets.SUBACK)
    until(lambda: api.get(f"{MQTT}/retained")["total"], lambda total: total == count, "all are retained")
    assert [each["topic"] for each in api.get(f"{MQTT}/retained", page=60, page_size=100)["items"]] == names[-100:]
    assert api.get(f"{MQTT}/retained", search="/059")["total"] == 100
    assert sorted(each["filter"] for each in api.get(f"{MQTT}/subscriptions")) == [f"{name}/+" for name in names]
    assert len(api.get(f"{MQTT}/subscriptions/page", page=60, page_size=100)["items"]) == 100
    (many,) = api.get(f"{MQTT}/topics")["children"]
    assert (many["subscriber_count"], [each["full_path"] for each in many["children"]]) == (count, names)
    client.close()


def test_a_message_arrives_with_its_properties(api, mqtt5):
    client, topic = mqtt5.connect(), mqtt5.topic("a")
    client.subscribe(topic, qos=2)
    properties = {"content_type": "a/b", "correlation_data": "AAE=", "user": [["k", "v"]]}
    body = {
        "topic_name": topic,
        "payload": "/wA=",
        "retain": False,
        "qos": 2,
        "payload_encoding": "base64",
        "properties": properties,
    }
    assert api.request("POST", f"{MQTT}/message", body, {"Content-Type": "text/plain"}).expect(200) == body
    message = client.receive()
    assert (message.payload, message.qos) == (b"\xff\x00", 2)
    assert (message.property("content_type"), message.property("correlation_data")) == ("a/b", b"\x00\x01")


def test_a_message_that_takes_several_turns_reaches_everybody(api, mqtt5):
    clients, topic, payload = [mqtt5.connect() for _ in range(12)], mqtt5.topic(), "x" * 800_000
    for client in clients:
        client.subscribe(topic, qos=1)
    with events(api, topic) as stream:
        publish(api, topic, payload, qos=1)
        assert next(stream)[1]["payload"] == payload
    assert all(len(client.receive().payload) == len(payload) for client in clients)


@pytest.mark.parametrize(
    "body",
    [b"", b"[]", {}, {"topic_name": "a/#"}, {"topic_name": "a/" * 200}, {"topic_name": "$SYS/x"}, {"topic_name": "a\0"}]
    + [{"topic_name": "a", **bad} for bad in ({"qos": 3}, {"qos": -1}, {"payload": "!", "payload_encoding": "base64"})],
)
def test_a_bad_message_is_a_bad_request(api, body):
    api.request("POST", f"{MQTT}/message", body).expect(400)


def test_a_refused_message_is_an_error(spawn):
    api = Api(spawn(conf="mqtt: {limits: {retained-messages: 1}}", shards=1))
    publish(api, "first", "x", retain=True)
    api.request("POST", f"{MQTT}/message", {"topic_name": "second", "payload": "x", "retain": True}).expect(503)


def test_removing_a_retained_message_tells_no_subscriber(api, mqtt5):
    client, topic = mqtt5.connect(), mqtt5.topic("a b", "")
    publish(api, topic, "on", retain=True, qos=1)
    (item,) = api.get(f"{MQTT}/retained", search=mqtt5.prefix)["items"]
    assert (item["topic"], item["payload"], item["qos"], item["client_id"]) == (topic, "on", 1, "")
    assert abs(item["created"] - time.time()) < 600
    client.subscribe(topic, qos=1)
    assert client.receive().payload == b"on"
    assert [api.delete(f"{MQTT}/retained/{part(topic)}") for _ in range(2)] == [{"topic": topic}] * 2
    assert api.get(f"{MQTT}/retained", search=mqtt5.prefix)["items"] == []
    publish(api, topic, "next", qos=1)
    assert client.receive().payload == b"next"


def test_all_retained_messages_of_a_filter_come_in_one_answer(api, mqtt5):
    client, topics = mqtt5.connect(), [mqtt5.topic(f"{number:03}") for number in range(150)]
    for topic in topics:
        client.publish(topic, b"line\n" * 100, qos=1, retain=True)
    answer = api.request("GET", f"{MQTT}/retained", search=mqtt5.topic("#"), format="ndjson")
    assert answer.headers.get_all("Content-Type") == ["application/x-ndjson"]
    assert [json.loads(line)["topic"] for line in answer.body.splitlines()] == topics


def test_what_was_answered_survives_a_kill(spawn, tmp_path):
    settings = {"arguments": store_flags("redb", tmp_path / "store"), "shards": 2}
    broker = spawn(**settings)
    api, (sleeper, _) = Api(broker), packets.opened(broker, V5, "sleeper", **packets.persistent(V5))
    sleeper.subscribe("queued/#", 1)
    api.post(f"{MQTT}/clients/sleeper/disconnect")
    sleeper.expect(packets.DISCONNECT)
    api.post(f"{MQTT}/blacklist/banned")
    for topic in ("stays", "goes"):
        publish(api, topic, "x", retain=True)
    api.delete(f"{MQTT}/retained/goes")
    for number in range(8):
        publish(api, f"queued/{number}", "x", qos=1 + number % 2)
    broker.kill()
    sleeper.close()
    api = Api(spawn(**settings))
    assert api.get(f"{MQTT}/clients/sleeper")["queue"] == 8
    store = api.get(f"{MQTT}/stat/history")["current"]["store"]
    assert store["queued_messages"] == 8
    assert 0 < store["queued_bytes"] < store["queued_bytes_max"]
    assert [each["topic"] for each in api.get(f"{MQTT}/retained")["items"]] == ["stays"]
    assert api.get(f"{MQTT}/blacklist") == ["banned"]


def test_a_live_subscription_sees_messages_and_ends_with_its_caller(api, mqtt5):
    with events(api, mqtt5.topic("#")) as stream:
        mqtt5.connect().publish(mqtt5.topic("a"), b"line\n\ndata: x", qos=1)
        name, data = next(stream)
        assert (name, data["topic"], data["payload"], data["qos"]) == ("message", mqtt5.topic("a"), "line\n\ndata: x", 1)
    until(lambda: api.get(f"{MQTT}/subscriptions/page", search=mqtt5.prefix), lambda page: not page["total"], "it has ended")
    for bad in ("", "a/#/b", "$share/g/a"):
        api.request("GET", f"{MQTT}/subscribe", filter=bad).expect(400)


def test_live_subscriptions_are_limited(spawn):
    api = Api(spawn())
    with contextlib.ExitStack() as stack:
        for _ in range(32):
            stack.enter_context(events(api, "a"))
        api.request("GET", f"{MQTT}/subscribe", filter="a").expect(429)


def test_a_single_node_has_no_cluster_routes(api):
    paths = api.get("/openapi.json")["paths"]
    for path in (path for path in paths if path.startswith((CLUSTER, "/api/v1/node/{"))):
        for method in paths[path]:
            api.request(method.upper(), path.replace("{", "").replace("}", ""), {} if method == "post" else None).expect(404)
