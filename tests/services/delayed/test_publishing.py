# SPDX-License-Identifier: Apache-2.0
"""A message below $delayed/ is published once, under its real topic, and not before its time."""

import time

import pytest
import yaml

from harness import V5, V311
from harness.client import World
from harness.http import Api
from harness.outputs.kinds import ROOT
from harness.outputs.site import payload_of
from harness.sessions import admitted, payloads_so_far, resumed, sleeper
from harness.tenants import NOT_AUTHORIZED, QUOTA_EXCEEDED
from harness.traffic.delayed import DAY, PUBLISHED, WAITING, await_waiting, listed, offer, schedule, total
from harness.wire import CONNACK, Wire, connect, opened, properties, publish, will_of

TOPIC_NAME_INVALID = 0x90
MIB = 1 << 20


def test_each_qos_arrives_under_the_real_topic_and_not_early(mqtt):
    subscriber, publisher = mqtt.connect(), mqtt.connect()
    subscriber.subscribe(mqtt.topic("#"), f"$delayed/+/{mqtt.topic('#')}", qos=2)
    began = time.monotonic()
    for qos in range(3):
        publisher.publish(f"$delayed/1/{mqtt.topic(str(qos))}", b"later", qos=qos)
    arrived = [subscriber.receive()]
    assert time.monotonic() - began >= 1
    arrived += subscriber.receive(2)
    expected = [(mqtt.topic(str(qos)), qos, b"later") for qos in range(3)]
    assert sorted((each.topic, each.qos, each.payload) for each in arrived) == expected
    assert subscriber.fence(publisher) == []


@pytest.mark.full
def test_messages_come_in_the_order_of_their_times_on_any_node(site):
    worlds = [World(node, V5) for node in (site.nodes[0], site.nodes[-1])]
    publisher, subscriber = (world.connect() for world in worlds)
    subscriber.subscribe("job", qos=1)
    now = int(time.time())
    # The earlier times come later, and the messages of one time in the order in which they were sent.
    due = [(at, number) for number in range(10) for at in (now + 9, now + 7, now + 6)]
    for at, number in due:
        assert publisher.publish(f"$delayed/{at}/job", f"{at} {number}", qos=1) == 0
    arrived = []
    for _ in due:
        arrived.append(tuple(map(int, subscriber.receive().payload.split())))
        assert time.time() >= arrived[-1][0]
    assert arrived == sorted(due)
    assert (total(site), total(site, PUBLISHED)) == (0, len(due))


@pytest.mark.full
def test_a_long_queue_passes_its_levels_in_order_and_once(site):
    name, publisher = sleeper(site.nodes[-1], "job"), site.client()
    payloads = [b"%d " % number + bytes(500) for number in range(5000)]
    schedule(publisher, [(7, "job", payload) for payload in payloads])
    await_waiting(site, 0)
    assert site.nodes[0].metric("corqtt_store_pages_read_total") > 0
    assert payloads_so_far(resumed(site.nodes[-1], V5, name), publisher, "job", 1) == payloads


@pytest.mark.full
def test_properties_stay_and_expiry_and_retain_begin_when_it_is_due(mqtt5):
    publisher, topic = mqtt5.connect(), mqtt5.topic("lamp")
    subscriber = mqtt5.connect()
    subscriber.subscribe(topic, qos=1)
    named = {"message_expiry_interval": 2, "response_topic": "answers", "user_property": [("a", "b")]}
    publisher.publish(f"$delayed/3/{topic}", b"on", qos=1, retain=True, **named)
    early = mqtt5.connect()
    early.subscribe(topic, qos=1)
    assert early.fence(publisher) == []
    message = subscriber.receive()
    assert {name: message.property(name) for name in named} == named
    late = mqtt5.connect()
    late.subscribe(topic, qos=1)
    assert late.receive().retain


def test_an_alias_keeps_its_delay_and_a_past_time_is_due_at_once(broker, mqtt5):
    subscriber, (wire, _) = mqtt5.connect(), opened(broker)
    subscriber.subscribe(mqtt5.topic("a"), qos=1)
    alias = properties(topic_alias=1)
    for topic in (f"$delayed/{int(time.time()) - DAY}/{mqtt5.topic('a')}", ""):
        assert wire.publish(topic, b"x", qos=1, block=alias).reason == 0
    assert [message.topic for message in subscriber.receive(2)] == [mqtt5.topic("a")] * 2


def test_a_bad_delay_is_refused_and_why_names_it(spawn):
    broker = spawn()
    wire, _ = opened(broker, V5, "sloppy")
    in_ms, nested = f"{time.time_ns() // 10**6}/a", "5/$delayed/5/a"
    for rest in ("", "5", "5/", "soon/a", "-1/a", "1.5/a", "5s/a", "\N{ARABIC-INDIC DIGIT FIVE}/a", "42949670/a", nested, in_ms):
        assert wire.publish(f"$delayed/{rest}", qos=1).reason == TOPIC_NAME_INVALID, rest
    (finding, *_) = Api(broker).get("/api/v1/client", id="sloppy")["findings"]
    assert f"$delayed/{in_ms}" in finding["text"]
    assert "$delayed/SECONDS/TOPIC" in finding["text"]
    assert wire.publish("$delayed/5/$SYS/broker/uptime", qos=1).reason == NOT_AUTHORIZED
    for topic in ("$delayed/soon/a", "$delayed/5/$SYS/a"):
        Api(broker).request("POST", "/api/v1/mqtt/message", {"topic_name": topic}).expect(400)
    mortal = Wire(broker, V5)
    mortal.send(connect(V5, "mortal", will=will_of(V5, "$delayed/5/a")))
    assert mortal.expect(CONNACK).reason == TOPIC_NAME_INVALID
    findings = Api(broker).get("/api/v1/client", id="mortal")["findings"]
    assert any("Next step: give the will its real topic" in finding["text"] for finding in findings)
    assert broker.metric(WAITING) == 0


@pytest.mark.parametrize("qos", [1, 2])
def test_a_bad_delay_closes_a_connection_of_mqtt_3_without_an_acknowledgement(broker, qos):
    wire, _ = opened(broker, V311)
    wire.send(publish(V311, "$delayed/soon/a", b"", qos=qos, pid=1))
    wire.expect_closed()


def test_rules_judge_the_real_topic(spawn, tmp_path):
    users = {"ann": {"password": "x", "acl": {"own/#": 3, "$delayed/#": 3}}, "bob": {"password": "x", "acl": {"own/#": 3}}}
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    broker = spawn(conf=yaml.safe_dump({"auth": {"way": 1, "datasource": "file", "conf-path": str(tmp_path / "users.yml")}}))
    for user in users:
        wire, _ = opened(broker, V5, username=user, password=b"x")
        assert offer(wire, [(DAY, "own/a", b""), (DAY, "other/a", b"")]) == [0, NOT_AUTHORIZED]
    assert broker.metric(WAITING) == len(users)


@pytest.mark.full
def test_full_room_refuses_and_a_long_queue_of_a_client_costs_no_delayed_message(new_site, size):
    site = new_site(size, blocks={"mqtt": {"limits": {"queued-bytes": MIB}}})
    reasons = offer(site.client(), [(DAY, "job", bytes(1000))] * 400)
    taken = reasons.count(0)
    assert reasons == [0] * taken + [QUOTA_EXCEEDED] * (400 - taken)
    assert 0.9 * MIB / 4 < site.nodes[0].metric("corqtt_delayed_bytes") < 1.01 * MIB / 4
    assert "no room for another delayed message" in site.ctl().run("why", "pub1", status=1).stdout
    refusal = site.api().request("POST", "/api/v1/mqtt/message", {"topic_name": "$delayed/9/job", "payload": "x" * 1000})
    assert "queued-bytes" in refusal.expect(503)["detail"]
    # MQTT 3 has no refusal, and an acknowledgement would lose the message
    old = admitted(site.nodes[0], V311, "old", clean=True, block=None)[0]
    old.send(publish(V311, "$delayed/9/job", bytes(1000), qos=1, pid=1))
    old.expect_closed()

    for number in range(8):
        sleeper(site.nodes[0], f"filler/{number}")
    for number in range(2000):
        site.client().publish(f"filler/{number % 8}", payload_of([number]), qos=1)
    site.until(lambda: total(site, "corqtt_messages_dropped_total") > 500, "the clients' queues are trimmed")
    assert len(listed(site, limit=1000)) == taken


@pytest.mark.full
def test_the_memory_store_delays_too(spawn):
    broker = spawn(arguments=["--storage-way=memory"])
    wire, _ = opened(broker)
    wire.subscribe("job", 1)
    schedule(wire, [(3, "job", b"second"), (1, "job", b"first")])
    assert [wire.expect_message().payload for _ in range(2)] == [b"first", b"second"]


@pytest.mark.full
def test_a_webhook_gets_the_message_when_it_is_due_with_its_publisher(new_site, new_output, size):
    site = new_site(size, webhook := new_output("webhook"))
    webhook.open(site)
    began = time.time()
    schedule(site.client(), [(2, f"{ROOT}/job", b"later")])
    webhook.receiver.await_events(1)
    assert time.time() - began >= 2
    assert [(event["topic"], event["clientid"]) for event in webhook.receiver.events] == [(f"{ROOT}/job", "pub1")]


@pytest.mark.full
def test_a_worker_retries_its_job_later(site):
    worker = World(site.nodes[-1], V5).connect(clean=False)
    worker.subscribe("$share/workers/job", qos=1)
    site.client().publish("job", b"1", qos=1)
    worker.publish("$delayed/1/job", worker.receive().payload + b" again", qos=1)
    assert worker.receive().payload == b"1 again"
