# SPDX-License-Identifier: Apache-2.0
"""The way to Kafka: partitions, compression, TLS and SASL."""

import collections
import contextlib
import itertools
import subprocess
import zlib

import pytest

from harness import DEADLINE, unique
from harness.broker import binary
from harness.certificates import authority
from harness.outputs.kafka_bridge import await_sent, complaints, numbered, numbers_of, outcome, publish_numbered, sasl
from harness.servers.kafka import PARTITIONS, Kafka
from harness.waiting import await_fact


def fnv(key, count=PARTITIONS):
    value = 0x811C9DC5
    for byte in key:
        value = (value ^ byte) * 0x01000193 % 2**32
    return abs(value - 2**32 if value >= 2**31 else value) % count


def crc32(key, count=PARTITIONS):
    return zlib.crc32(key) % count


@pytest.mark.parametrize(("balancer", "hashed", "of_c1"), [(0, fnv, 9), (1, fnv, 9), (2, fnv, 9), (3, crc32, 7)])
def test_keep_order_hashes_the_client_id_or_a_routes_key(kafka, bridged, client, balancer, hashed, of_c1):
    topic = unique("t")
    kafka.create(topic, 10)
    routes = [{"filter": "keyed/#", "topic": topic, "key": "%t"}]
    broker, _ = bridged(kafka.address(), options={"topic": topic, "balancer": balancer}, routes=routes)
    for number in range(8):
        one = client(broker, f"c{number}")
        publish_numbered(one, "plain", range(20))
        one.publish(f"keyed/{number}", b"20", qos=1)
    await_sent(broker, 8 * 22)
    records = kafka.read(topic)
    keyed = [record for record in records if record.key.startswith(b"keyed/")]
    plain = [record for record in records if record not in keyed]
    assert [record.partition for record in keyed] == [hashed(record.key, 10) for record in keyed]
    assert [record.partition for record in plain] == [hashed(record.json["clientid"].encode(), 10) for record in plain]
    assert {record.partition for record in plain if record.json["clientid"] == "c1"} == {of_c1}
    assert [numbers_of(plain, f"c{number}") for number in range(8)] == [list(range(20))] * 8


@pytest.mark.parametrize("balancer", [0, 1, 2, 3])
def test_without_keep_order_each_record_is_balanced(kafka, bridged, client, balancer):
    topic = unique("t")
    kafka.create(topic, PARTITIONS)
    broker, _ = bridged(kafka.address(), options={"topic": topic, "balancer": balancer}, keep_order=False)
    one = client(broker, "c1")
    one.publish("large", numbered(0, 100_000), qos=1)
    publish_numbered(one, "small", range(1, 99))
    await_sent(broker, 100)
    records = kafka.read(topic)
    counts = sorted(collections.Counter(record.partition for record in records).values())
    if balancer == 0:
        assert counts[0] == 1 and counts[1] >= 31, "the large record fills its partition"
    elif balancer == 1:
        assert counts == [25] * PARTITIONS
    else:
        hashed = fnv if balancer == 2 else crc32
        assert [record.partition for record in records] == [hashed(record.key) for record in records]


@pytest.mark.parametrize(("compression", "acks"), [(0, 0), (1, 1), (2, -1), (3, 0), (4, 1)])
def test_kafka_stores_batches_with_the_chosen_compression(kafka, bridged, client, compression, acks):
    broker, bridge = bridged(kafka.address(), options={"compression": compression, "required-acks": acks})
    publish_numbered(client(broker), "a", range(400), size=1000)
    await_sent(broker, 401)
    assert numbers_of(kafka.read(bridge.topic)) == list(range(400))
    assert kafka.codecs(bridge.topic) == {compression}


@pytest.mark.parametrize("mechanism", ["plain", "scram-sha-256", "scram-sha-512"])
def test_the_bridge_logs_in_with_sasl_over_tls(kafka, bridged, client, tmp_path, mechanism):
    broker, bridge = bridged(kafka.address("SASL"), options=sasl(tmp_path, mechanism))
    publish_numbered(client(broker), "a", range(3))
    await_sent(broker, 4)
    assert numbers_of(kafka.read(bridge.topic)) == [0, 1, 2]


def test_the_bridge_shows_a_client_certificate(kafka, bridged, client):
    files = {"ca-cert": "ca.pem", "client-cert": "client.pem", "client-key": "client.key"}
    broker, bridge = bridged(kafka.address("MTLS"), options={"tls": {key: str(authority().file(files[key])) for key in files}})
    publish_numbered(client(broker), "a", range(3))
    await_sent(broker, 4)
    assert numbers_of(kafka.read(bridge.topic)) == [0, 1, 2]


def test_a_certificate_of_an_unknown_authority_is_not_trusted(kafka, bridged, tmp_path):
    broker, _ = bridged(kafka.address("SASL"), options={**sasl(tmp_path), "tls": {}})
    broker.await_line("cannot reach Kafka", "UnknownIssuer")


@pytest.mark.parametrize("mechanism", ["plain", "scram-sha-512"])
def test_a_wrong_password_is_one_line_and_a_metric(kafka, bridged, client, tmp_path, mechanism):
    routes = [{"filter": "routed", "topic": unique("t")}]
    broker, _ = bridged(kafka.address("SASL"), options=sasl(tmp_path, mechanism, "wrong-password"), routes=routes)
    assert publish_numbered(client(broker), "a", range(3)) == [0x10] * 3
    await_fact(lambda: broker.metric("corqtt_bridge_errors_total", cause="authentication") >= 6, "several logins have failed")
    assert (broker.metric("corqtt_bridge_up"), outcome(broker, "rejected")) == (0, 0)
    broker.await_line("kafka-options.sasl")
    assert len(complaints(broker)) == 1
    assert "wrong-password" not in broker.log_tail()


@pytest.mark.parametrize(
    ("listener", "has_tls", "has_sasl", "words"),
    [
        ("PLAINTEXT", False, True, ("kafka-options.sasl", "the listener has no SASL")),
        ("SASL", True, False, ("cannot reach Kafka", "tls and sasl in kafka-options")),
        ("SASL", False, True, ("cannot reach Kafka", "tls and sasl in kafka-options")),
    ],
)
def test_settings_that_do_not_suit_the_listener_are_named(kafka, bridged, tmp_path, listener, has_tls, has_sasl, words):
    options = {key: value for key, value in sasl(tmp_path).items() if {"tls": has_tls, "sasl": has_sasl}[key]}
    broker, _ = bridged(kafka.address(listener), options=options)
    broker.await_line(*words)


@pytest.mark.full
def test_new_partitions_are_used(kafka, bridged, client):
    topic = unique("t")
    kafka.create(topic)
    broker, _ = bridged(kafka.address(), options={"topic": topic, "balancer": 1}, keep_order=False)
    one = client(broker)
    await_sent(broker, 1)
    kafka.admin("grow", topic, 3)

    def reaches_all():
        publish_numbered(one, "a", range(3))
        return {record.partition for record in kafka.read(topic)} == {0, 1, 2}

    await_fact(reaches_all, "records reach the new partitions", DEADLINE * 2)


@pytest.mark.full
def test_records_follow_their_partition_to_another_broker(bridged, client):
    with contextlib.closing(Kafka()) as first, contextlib.closing(Kafka(joins=first)):
        topic, numbers = unique("t"), itertools.count()
        first.create(topic)
        broker, _ = bridged(first.address(), options={"topic": topic})
        one = client(broker)
        for leader in (1, 2, 1):
            first.admin("move", topic, leader)
            publish_numbered(one, "a", list(itertools.islice(numbers, 1000)))
            first.await_leaders(topic, [leader])
            publish_numbered(one, "a", list(itertools.islice(numbers, 1000)))
        await_sent(broker, 6001)
        assert list(dict.fromkeys(numbers_of(first.read(topic)))) == list(range(6000))
        assert outcome(broker, "retried") > 0


@pytest.mark.parametrize("flags", [["--check"], []], ids=["check", "start"])
def test_a_wrong_file_is_refused_with_its_line_and_key(tmp_path, flags):
    (tmp_path / "bridge.yml").write_text("kafka-options:\n  brokers: [localhost:1]\n  topic: t\n  compression: 9\n")
    (tmp_path / "broker.yml").write_text("bridge-way: 1\nbridge-path: bridge.yml\n")
    command = [binary(), "--conf=broker.yml", "--tcp=127.0.0.1:0", "--http=off", *flags]
    done = subprocess.run(command, cwd=tmp_path, check=False, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 1
    assert "bridge.yml:4: kafka-options.compression: expected one of 0, 1, 2, 3, 4" in done.stdout + done.stderr
