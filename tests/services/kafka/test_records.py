# SPDX-License-Identifier: Apache-2.0
"""Which events become records, and their bytes."""

import base64
import gzip
import time
from pathlib import Path

import pytest

from harness import V5, V31, V311, unique
from harness.http import Api
from harness.outputs.kafka_bridge import Bridge, await_empty, await_sent, numbers_of, publish_numbered
from harness.wire import (
    CONNACK,
    PUBACK,
    PUBREC,
    SUBACK,
    UNSUBACK,
    Wire,
    connect,
    disconnect,
    persistent,
    properties,
    publish,
    subscribe,
    unsubscribe,
    will_of,
)

FIXTURE = Path(__file__).with_name("buffer-format-1")


def story(records, *fields):
    return [tuple(record.json.get(field) for field in ("action", *fields)) for record in records]


def leave(wire):
    wire.send(disconnect(wire.version))
    wire.expect_closed()


@pytest.mark.parametrize("is_async", [False, True])
def test_every_kind_of_record_has_comqtts_bytes(kafka, bridged, client, is_async):
    broker, bridge = bridged(kafka.address(), is_async=is_async)
    started = int(time.time())
    ann = client(broker, "c1", username="ann")
    host, port = ann.socket.getsockname()
    ann.subscribe("plant/+/set")
    ann.publish("plant/a/temp", b"21.5", qos=1)
    ann.publish("plant/a/temp")
    ann.subscribe("other")
    ann.send(unsubscribe(V5, 4, "other"))
    ann.expect(UNSUBACK)
    ann.close()
    await_sent(broker, 8)

    records = kafka.read(bridge.topic)
    who = '"clientid":"c1","username":"ann"'
    cause = base64.b64encode(b"client: closed without DISCONNECT").decode()
    expected = [
        ("c1", f'"connect",{who},"remote":"{host}:{port}","listener":"tcp","protocolVersion":5,"clean":true,"ts":TS'),
        ("1", f'"subscribe",{who},"topics":["plant/+/set"],"ts":TS'),
        ("2", f'"publish",{who},"topics":["plant/a/temp"],"payload":"MjEuNQ==","ts":TS,"packetid":2'),
        ("0", f'"publish",{who},"topics":["plant/a/temp"],"ts":TS'),
        ("3", f'"subscribe",{who},"topics":["other"],"ts":TS'),
        ("4", f'"unsubscribe",{who},"topics":["other"],"ts":TS'),
        ("c1", f'"disconnect",{who},"payload":"{cause}","ts":TS'),
        ("0", f'"unsubscribe",{who},"topics":["plant/+/set"],"ts":TS'),
    ]
    for record, (key, value) in zip(records, expected, strict=True):
        ts = record.timestamp_ms // 1000
        assert started <= ts <= time.time()
        assert (record.key.decode(), record.headers) == (f"{key}-{ts}", {})
        assert record.value.decode() == '{"action":' + value.replace(":TS", f":{ts}") + "}"


def test_empty_fields_are_left_out_and_texts_stay_texts(kafka, bridged, client):
    broker, bridge = bridged(kafka.address())
    client_id, topic, payload = 'a"b\\c ü', 'x/"},{"y', bytes(range(256))
    old = client(broker, client_id, V311, clean=False)
    old.publish(topic, payload, qos=2)
    leave(old)
    await_sent(broker, 3)
    connected, published, left = (record.json for record in kafka.read(bridge.topic))
    assert (connected["clientid"], connected["username"], connected["protocolVersion"]) == (client_id, "", 4)
    assert "clean" not in connected
    assert (published["topics"], base64.b64decode(published["payload"])) == ([topic], payload)
    assert list(left) == ["action", "clientid", "username", "ts"]


def test_rules_choose_publishes_and_filters(kafka, bridged, client):
    rules = {"topics": ["plant/a", "+/all/#"], "filters": ["plant/+", "$share/g"]}
    broker, bridge = bridged(kafka.address(), rules=rules)
    one = client(broker, "c1")
    for topic in ("plant/a", "plant/a/temp", "plant/ab", "plant", "$x/all", "x/none"):
        one.publish(topic, qos=1)
    one.send(subscribe(V5, 7, ("plant/x/#", 0), ("else", 0), ("$share/g/else", 0), ("$share/h/plant/x", 0)))
    one.expect(SUBACK)
    one.subscribe("nothing/taken")
    leave(one)
    await_sent(broker, 7)
    *before, (last, filters) = story(kafka.read(bridge.topic), "topics")
    assert before == [
        ("connect", None),
        *(("publish", [topic]) for topic in ("plant/a", "plant/a/temp", "$x/all")),
        ("subscribe", ["plant/x/#", "$share/g/else"]),
        ("disconnect", None),
    ]
    assert (last, sorted(filters)) == ("unsubscribe", ["$share/g/else", "plant/x/#"])


def test_refusals_and_repeats_make_no_record(kafka, bridged, client):
    capabilities = "{wildcard-sub-available: 0, minimum-protocol-version: 4}"
    broker, bridge = bridged(kafka.address(), conf=f"mqtt: {{options: {{capabilities: {capabilities}}}}}")
    refused = Wire(broker, V31)
    refused.send(connect(V31, "refused"))
    assert refused.expect(CONNACK).reason != 0
    refused.close()
    one = client(broker, "c1")
    one.send(subscribe(V5, 1, ("a/#", 0), ("a/b", 0)), subscribe(V5, 2, ("a/+", 0)))
    assert [one.expect(SUBACK).codes for _ in range(2)] == [[0xA2, 0], [0xA2]]
    assert one.publish("$SYS/x", qos=1).reason == 0x87
    for dup in (False, True):
        one.send(publish(V5, "twice", qos=2, pid=9, dup=dup, block=properties(topic_alias=1)))
        one.expect(PUBREC)
    one.send(publish(V5, "", qos=1, pid=10, block=properties(topic_alias=1)))
    one.expect(PUBACK)
    one.close()
    await_sent(broker, 6)
    broker.stop()
    assert story(kafka.read(bridge.topic), "topics", "packetid") == [
        ("connect", None, None),
        ("subscribe", ["a/b"], None),
        ("publish", ["twice"], 9),
        ("publish", ["twice"], 10),
        ("disconnect", None, None),
        ("unsubscribe", ["a/b"], None),
    ]


@pytest.mark.parametrize("delay", [0, 1])
def test_a_will_is_a_publish_of_its_client_unless_it_is_discarded_or_no_rule_takes_it(kafka, bridged, client, delay):
    broker, bridge = bridged(kafka.address(), rules={"topics": ["status"]}, extra_fields=True)

    def with_will(client_id, topic):
        will = will_of(V5, topic, b"offline", properties(will_delay=delay))
        return client(broker, client_id, username="ann", will=will, will_qos=1, **persistent(V5))

    leave(with_will("polite", "status"))
    with_will("unheard", "other").close()
    with_will("lost", "status").close()
    await_sent(broker, 7)
    broker.stop()
    (will,) = (record.json for record in kafka.read(bridge.topic) if record.json["action"] == "publish")
    assert [will.get(key) for key in ("clientid", "username", "topics", "qos", "packetid")] == ["lost", "ann", ["status"], 1, None]
    assert base64.b64decode(will["payload"]) == b"offline"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_message_that_a_queue_on_any_shard_refuses_makes_no_record(kafka, bridged, client, is_async):
    limits = "mqtt: {limits: {queue-messages: 3, queue-full: reject}}"
    broker, bridge = bridged(kafka.address(), conf=limits, shards=4, is_async=is_async)
    publisher, accepted = client(broker, "publisher"), []
    await_sent(broker, 1)
    # of so many subscribers some are on the publisher's shard, and some are not
    for first in range(0, 240, 10):
        topic, away = unique("t/"), client(broker, **persistent(V5))
        away.subscribe(topic, 1)
        leave(away)
        assert publish_numbered(publisher, topic, range(first, first + 8)) == [0] * 3 + [0x97] * 5
        publisher.publish("unheard", b"%d" % (first + 9))
        accepted += [first, first + 1, first + 2, first + 9]
    publisher.expect_alive()
    publisher.close()
    broker.stop()
    assert numbers_of(kafka.read(bridge.topic)) == accepted


def test_take_over_clean_start_and_expiry_end_subscriptions(kafka, bridged, client):
    broker, bridge = bridged(kafka.address())
    client(broker, "c1", **persistent(V5)).subscribe("first")
    client(broker, "c1", **persistent(V5))
    last = client(broker, "c1", block=properties(session_expiry=1))
    last.subscribe("second")
    leave(last)
    await_sent(broker, 10)
    assert story(kafka.read(bridge.topic), "topics") == [
        ("connect", None),
        ("subscribe", ["first"]),
        ("disconnect", None),
        ("connect", None),
        ("disconnect", None),
        ("unsubscribe", ["first"]),
        ("connect", None),
        ("subscribe", ["second"]),
        ("disconnect", None),
        ("unsubscribe", ["second"]),
    ]


def test_a_thousand_filters_are_all_reported(kafka, bridged, client):
    broker, bridge = bridged(kafka.address())
    filters, one = [f"f/{number}" for number in range(1000)], client(broker)
    await_sent(broker, 1)
    one.send(subscribe(V5, 1, *((each, 0) for each in filters)))
    one.expect(SUBACK)
    leave(one)
    broker.stop()
    told = story(kafka.read(bridge.topic), "topics")
    for action in ("subscribe", "unsubscribe"):
        assert sorted(each for kind, topics in told if kind == action for each in topics) == sorted(filters)


def test_extra_fields_add_node_qos_retain_and_properties(kafka, bridged, client):
    broker, bridge = bridged(kafka.address(), arguments=["--node-name=n7"], extra_fields=True)
    one = client(broker, "c1")
    block = properties(
        ("user_property", ("a", "1")),
        ("user_property", ("a", "2")),
        content_type="text/plain",
        response_topic="back",
        correlation_data=b"\x00\xff",
        payload_format=1,
        message_expiry=60,
    )
    one.publish("full", b"x", qos=1, retain=True, block=block)
    one.publish("bare")
    await_sent(broker, 3)
    connected, full, bare = (record.json for record in kafka.read(bridge.topic))
    assert (connected["node"], full["node"], full["qos"], full["retain"]) == ("n7", "n7", 1, True)
    assert full["properties"] == {
        "content_type": "text/plain",
        "response_topic": "back",
        "correlation_data": "AP8=",
        "payload_format": 1,
        "message_expiry": 60,
        "user": [["a", "1"], ["a", "2"]],
    }
    assert list(bare) == ["action", "clientid", "username", "topics", "ts", "node"]


def test_a_publish_takes_the_first_route_that_matches(kafka, bridged, client):
    raw, rest = unique("raw"), unique("rest")
    routes = [
        {"filter": "plant/+/temp", "topic": raw, "key": "%c|%u|%t|%%", "value": "raw"},
        {"filter": "plant/#", "topic": rest},
        {"filter": "secret/#", "topic": rest},
    ]
    broker, bridge = bridged(kafka.address(), routes=routes, rules={"topics": ["plant", "other"]})
    ann = client(broker, "c1", username="ann")
    ann.publish("plant/a/temp", b"\x0021.5", qos=1, retain=True)
    for topic in ("secret/a", "plant/a/temp/below", "other"):
        ann.publish(topic, qos=1)
    await_sent(broker, 4)
    (record,) = kafka.read(raw)
    assert (record.key, record.value) == (b"c1|ann|plant/a/temp|%", b"\x0021.5")
    assert record.headers == {"topic": "plant/a/temp", "clientid": "c1", "username": "ann", "qos": "1", "retain": "true"}
    (record,) = kafka.read(rest)
    assert (record.key, record.json["topics"]) == (b"3-%d" % record.json["ts"], ["plant/a/temp/below"])
    assert story(kafka.read(bridge.topic), "topics") == [("connect", None), ("publish", ["other"])]


@pytest.mark.parametrize("store", ["memory", "redb"])
def test_a_buffer_of_format_1_is_sent_whole(kafka, spawn, tmp_path, store):
    """The fixture was written by a broker with one route and no Kafka; records.txt has topic, key and value of each record."""
    routed = unique("routed")
    bridge = Bridge(tmp_path, kafka.address(), extra_fields=True, routes=[{"filter": "routed/#", "topic": routed}])
    (bridge.directory / "bridge.redb").write_bytes(gzip.decompress((FIXTURE / "bridge.redb.gz").read_bytes()))
    await_empty(spawn(conf=bridge.conf(), arguments=["--node-name=n1", *bridge.store_flags(store)]))
    assert not (bridge.directory / "bridge.redb").exists()
    topics = {"default": bridge.topic, "routed": routed}
    found = [f"{name} {each.key.decode()} {each.value.decode()}" for name, topic in topics.items() for each in kafka.read(topic)]
    assert found == (FIXTURE / "records.txt").read_text().splitlines()


def test_a_message_of_the_http_api_is_a_record_of_the_client_inline(kafka, bridged):
    broker, bridge = bridged(kafka.address())
    api = Api(broker)
    api.delete("/api/v1/mqtt/retained/lamp")
    api.post("/api/v1/mqtt/message", {"topic_name": "lamp", "payload": "on", "qos": 1})
    await_sent(broker, 1)
    assert story(kafka.read(bridge.topic), "clientid", "topics") == [("publish", "inline", ["lamp"])]
