# SPDX-License-Identifier: Apache-2.0
"""Limits of size and rate, and bad networks: each record that can arrive does so, once and in order."""

import base64
import contextlib
import itertools
import random
import time

import pytest
import yaml

from harness import DEADLINE, LARGE_DEADLINE, unique
from harness.backup import Operator
from harness.login import bearer
from harness.outputs.kafka_bridge import (
    Gate,
    await_empty,
    await_sent,
    complaints,
    errors,
    numbered,
    numbers_of,
    outcome,
    publish_numbered,
    sasl,
)
from harness.problems import LETTERS, await_problem, letters
from harness.servers.kafka import Kafka
from harness.waiting import await_fact
from services.kafka.proxy import Proxy


@pytest.fixture(scope="module")
def strict_kafka():
    settings = {
        "socket.request.max.bytes": 100_000,
        "message.max.bytes": 60_000,
        "connections.max.idle.ms": 1000,
        "connections.max.reauth.ms": 2000,
    }
    with contextlib.closing(Kafka(settings)) as running:
        yield running


@pytest.fixture
def proxy(kafka):
    with contextlib.closing(Proxy(kafka)) as running:
        yield running


def new_topic(kafka, partitions=1, settings=None):
    topic = unique("t")
    kafka.create(topic, partitions, settings)
    return topic


def publish_sizes(client, sizes):
    for number, size in enumerate(sizes):
        assert client.publish("a", numbered(number, size), qos=1).reason == 0x10


def test_messages_that_exceed_the_request_limit_only_together_all_arrive(kafka, gate, bridged, client):
    topic = new_topic(kafka)
    broker, _ = bridged(gate.address, options={"topic": topic})
    publish_sizes(client(broker), [350_000, 500_000, 16] * 3)
    gate.open()
    await_empty(broker)
    assert numbers_of(kafka.read(topic)) == list(range(9))


@pytest.mark.parametrize("listener", ["PLAINTEXT", "SASL"])
def test_a_record_above_the_request_limit_holds_up_no_other(kafka, bridged, client, tmp_path, listener):
    topic = new_topic(kafka)
    broker, _ = bridged(kafka.address(listener), options={"topic": topic, **(sasl(tmp_path) if listener == "SASL" else {})})
    publish_sizes(client(broker), [16, 800_000, 16, 780_000, 3_000_000, 16])
    await_empty(broker)
    assert numbers_of(kafka.read(topic)) == [0, 2, 3, 5]
    assert (outcome(broker, "rejected"), errors(broker, "connection")) == (2, 0)
    broker.await_line("Kafka rejects records", "closes the connection at a request of")


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_record_above_the_topics_limit_holds_up_no_other(kafka, bridged, client, partitions):
    topic = new_topic(kafka, partitions, {"max.message.bytes": 5000})
    broker, _ = bridged(kafka.address(), options={"topic": topic, "balancer": 1}, keep_order=False)
    one = client(broker)
    for first in (0, 100, 200):
        publish_numbered(one, "a", range(first, first + 99))
        one.publish("a", numbered(first + 99, 6000), qos=1)
    await_empty(broker)
    records = kafka.read(topic)
    assert sorted(numbers_of(records)) == [number for number in range(300) if number % 100 != 99]
    for partition in range(partitions):
        numbers = numbers_of([record for record in records if record.partition == partition])
        assert numbers == sorted(numbers)
    assert outcome(broker, "rejected") == broker.metric("corqtt_dead_letters") == 3
    broker.await_line("Kafka rejects records", "MessageTooLarge")
    assert len(complaints(broker)) == 1


def test_a_record_above_the_topics_limit_is_a_dead_letter_that_can_be_sent_again(kafka, bridged, client, spawn, tmp_path):
    topic, operator = new_topic(kafka, settings={"max.message.bytes": 5000}), Operator(tmp_path)
    source, conf = f"kafka/{topic}", yaml.safe_dump(operator.settings)
    broker, bridge = bridged(kafka.address(), conf=conf, options={"topic": topic})
    camera = client(broker, "camera", username="ann")
    publish_sizes(camera, [16, 6000, 16])
    await_empty(broker)
    await_problem(broker, f"the Kafka topic {topic} has dead letters")
    camera.close()
    broker.stop()

    broker = spawn(conf=bridge.conf(conf), arguments=bridge.store_flags())
    admin = bearer(broker, operator.token)
    (letter,) = letters(admin, source)
    assert (letter["client_id"], letter["topic"], letter["bytes"]) == ("camera", "a", numbered(1, 6000))
    assert "MessageTooLarge" in letter["reason"]
    refused = admin.post(f"{LETTERS}/resend", source=source)
    assert (refused["sent"], "MessageTooLarge" in refused["error"]) == (0, True)
    assert letters(admin, source) == [letter]

    kafka.admin("set", topic, "max.message.bytes", 100_000)
    await_fact(lambda: admin.post(f"{LETTERS}/resend", source=source)["sent"], "Kafka has applied the new limit")
    records = kafka.read(topic)
    assert numbers_of(records) == [0, 2, 1]
    resent = records[-1].json
    assert (resent["clientid"], resent["username"], resent["topics"]) == ("camera", "ann", ["a"])
    assert base64.b64decode(resent["payload"]) == numbered(1, 6000)
    assert admin.get(LETTERS) == []


@pytest.mark.full
def test_a_record_above_the_size_of_a_segment_holds_up_no_other(bridged, client):
    with contextlib.closing(Kafka()) as kafka:
        topic = new_topic(kafka, settings={"max.message.bytes": 5_000_000, "segment.bytes": 1 << 20})
        broker, _ = bridged(kafka.address(), options={"topic": topic})
        publish_sizes(client(broker), [350_000, 500_000, 2_000_000, 16])
        await_empty(broker)
        assert numbers_of(kafka.read(topic)) == [0, 1, 3]
        broker.await_line("Kafka rejects records", "RecordListTooLarge")


@pytest.mark.full
@pytest.mark.parametrize("compression", [0, 3])
def test_requests_shrink_to_a_low_limit(strict_kafka, bridged, client, compression):
    topic = new_topic(strict_kafka, 4)
    with contextlib.closing(Gate(strict_kafka)) as gate:
        options = {"topic": topic, "balancer": 1, "compression": compression}
        broker, _ = bridged(gate.address, options=options, keep_order=False)
        sizes = [1000] * 500 + [30_000, 50_000, 30_000, 90_000] + [1000] * 500
        publish_sizes(client(broker), sizes)
        gate.open()
        await_empty(broker)
    # Kafka's limits count compressed bytes
    fitting = [number for number, size in enumerate(sizes) if size <= 30_000 or compression]
    assert sorted(numbers_of(strict_kafka.read(topic))) == fitting
    assert outcome(broker, "rejected") == len(sizes) - len(fitting)


@pytest.mark.full
def test_idle_closes_and_expiring_logins_cost_nothing(strict_kafka, bridged, client, tmp_path):
    topic, numbers = new_topic(strict_kafka), itertools.count()
    broker, _ = bridged(strict_kafka.address("SASL"), options={"topic": topic, **sasl(tmp_path, "scram-sha-256")})
    one = client(broker)
    # busy for longer than a login lasts, then idle for longer than a connection does
    for pause in [0.1] * 50 + [2, 2, 0]:
        publish_numbered(one, "a", [next(numbers)])
        await_empty(broker)
        time.sleep(pause)
    assert numbers_of(strict_kafka.read(topic)) == list(range(53))
    assert (errors(broker, "connection"), complaints(broker)) == (0, [])


@pytest.mark.parametrize(
    ("quota", "value", "size", "pause"),
    [("producer_byte_rate", 50_000, 5000, 2.5), pytest.param("request_percentage", 0.001, 16, 0.9, marks=pytest.mark.full)],
)
def test_a_quota_slows_the_bridge_down_and_multiplies_nothing(kafka, bridged, client, quota, value, size, pause):
    """The byte rate's `pause` exceeds write-timeout. Kafka limits that of a request quota to 1 s."""
    kafka.admin("quota", "corqtt", quota, value)
    try:
        topic = new_topic(kafka)
        broker, _ = bridged(kafka.address(), options={"topic": topic, "write-timeout": 2})
        one, count, took = client(broker), 0, 0
        while errors(broker, "quota") < 2 or took < pause:
            started_at = time.monotonic()
            publish_numbered(one, "a", range(count, count + 50), size)
            count += 50
            await_empty(broker, LARGE_DEADLINE)
            took = time.monotonic() - started_at
    finally:
        kafka.admin("quota", "corqtt", quota)
    assert numbers_of(kafka.read(topic)) == list(range(count))
    assert (outcome(broker, "retried"), broker.metric("corqtt_bridge_up")) == (0, 1)
    broker.await_line("Kafka throttles the bridge", quota)
    # a stop would wait for the last pause
    broker.kill()


def test_a_connection_that_died_silently_costs_no_record(kafka, proxy, bridged, client):
    topic = new_topic(kafka)
    broker, _ = bridged(proxy.address, options={"topic": topic, "write-timeout": 2})
    one = client(broker)
    await_sent(broker, 1)
    proxy.silence()
    publish_sizes(one, [600_000, 16])
    await_empty(broker)
    assert numbers_of(kafka.read(topic)) == [0, 1]
    assert outcome(broker, "retried") > 0 and complaints(broker) == []


def test_a_network_that_cuts_long_requests_is_not_taken_for_a_limit(kafka, proxy, bridged, client):
    topic = new_topic(kafka)
    proxy.cut_after_bytes = 100_000
    broker, _ = bridged(proxy.address, options={"topic": topic})
    publish_sizes(client(broker), [16, 300_000, 16])
    await_fact(lambda: errors(broker, "connection") >= 2, "the large record has failed several times")
    assert (broker.metric("corqtt_bridge_up"), outcome(broker, "rejected")) == (0, 0)
    proxy.cut_after_bytes = None
    await_empty(broker)
    assert numbers_of(kafka.read(topic)) == [0, 1, 2]


@pytest.mark.full
def test_a_network_that_ends_connections_at_random_costs_no_record(kafka, proxy, bridged, client):
    topic, dice = new_topic(kafka), random.Random(1)
    broker, _ = bridged(proxy.address, options={"topic": topic})
    one = client(broker)
    for number in range(60):
        one.publish("a", numbered(number, dice.choice([16, 400_000, 700_000])), qos=1)
        for _ in range(20):
            time.sleep(dice.uniform(0, 0.03))
            proxy.cut_one(dice)
    await_empty(broker, LARGE_DEADLINE)
    assert list(dict.fromkeys(numbers_of(kafka.read(topic)))) == list(range(60))
    assert outcome(broker, "retried") > 0 and outcome(broker, "rejected") == 0


@pytest.mark.full
def test_smaller_requests_get_through_a_network_that_cuts_long_ones(kafka, proxy, bridged, client):
    topic = new_topic(kafka)
    proxy.cut_after_bytes = 1
    broker, _ = bridged(proxy.address, options={"topic": topic})
    publish_numbered(client(broker), "a", range(400), size=1000)
    proxy.cut_after_bytes = 100_000
    await_empty(broker, DEADLINE * 2)
    assert numbers_of(kafka.read(topic)) == list(range(400))


@pytest.mark.full
def test_a_huge_record_that_is_always_cut_is_given_up(kafka, proxy, bridged, client):
    topic = new_topic(kafka)
    proxy.cut_after_bytes = 1_000_000
    broker, _ = bridged(proxy.address, options={"topic": topic})
    publish_sizes(client(broker), [16, 770_000, 16])
    await_empty(broker, 240)
    assert (numbers_of(kafka.read(topic)), outcome(broker, "rejected"), proxy.cuts) == ([0, 2], 1, 41)


@pytest.mark.full
def test_a_record_that_takes_longer_than_write_timeout_arrives(kafka, proxy, bridged, client):
    topic = new_topic(kafka)
    proxy.bytes_per_second = 100_000
    broker, _ = bridged(proxy.address, options={"topic": topic, "write-timeout": 1})
    publish_sizes(client(broker), [16, 250_000, 250_000, 16])
    await_empty(broker, DEADLINE * 2)
    found = numbers_of(kafka.read(topic))
    assert list(dict.fromkeys(found)) == [0, 1, 2, 3]
    # the proxy still delivers what it had received of a request that timed out
    assert len(found) <= 8
