# SPDX-License-Identifier: Apache-2.0
"""A Kafka that says "not now": records wait, and the operator is told what to do."""

import contextlib
import time

import pytest

from harness import DEADLINE, unique
from harness.cluster import get
from harness.outputs.kafka_bridge import await_empty, await_sent, complaints, errors, numbers_of, outcome, publish_numbered, sasl
from harness.servers.kafka import USERNAME, Kafka
from harness.waiting import await_fact


def health(broker):
    """`corqtt_bridge_up`, and what `/readyz` says of the bridge."""
    status, body = get(broker, "/readyz")
    assert status == 200
    return broker.metric("corqtt_bridge_up"), body["bridge"]


def forbidden_topic(kafka, user="somebody-else"):
    topic = unique("t")
    # before the topic, so that Kafka has applied it once the topic is listed
    kafka.admin("allow", topic, user, "describe")
    kafka.create(topic)
    return topic


def test_records_wait_for_a_topic_that_the_bridge_may_write_but_not_create(kafka, bridged, client, tmp_path):
    topic = unique("t")
    kafka.admin("allow-on-cluster", "kafka-cluster", "somebody-else", "create")
    kafka.admin("allow", topic, USERNAME, "write")
    # Kafka has applied the ACLs once a later topic is listed
    kafka.create(unique("t"))
    broker, _ = bridged(kafka.address("SASL"), options={"topic": topic, **sasl(tmp_path)})
    assert set(publish_numbered(client(broker), "a", range(500))) == {0x10}
    broker.await_line(topic, "does not exist", "create it")
    assert health(broker) == (0, "failing")
    assert errors(broker, "missing_topic") > 0

    kafka.admin("create", topic, 1)
    await_empty(broker)
    assert numbers_of(kafka.read(topic)) == list(range(500))
    assert (health(broker), outcome(broker, "rejected")) == ((1, "ok"), 0)


@pytest.mark.parametrize("user", [USERNAME, "somebody-else"], ids=["may-describe", "may-nothing"])
def test_records_for_a_forbidden_topic_wait_and_hold_up_no_other(kafka, bridged, client, tmp_path, user):
    forbidden = forbidden_topic(kafka, user)
    broker, bridge = bridged(kafka.address("SASL"), options=sasl(tmp_path), routes=[{"filter": "routed", "topic": forbidden}])
    one = client(broker)
    for topic in ("routed", "other"):
        publish_numbered(one, topic, range(10))
    await_sent(broker, 11)
    await_fact(lambda: errors(broker, "authorization") >= 3, "the topic is refused several times")
    assert (health(broker), numbers_of(kafka.read(bridge.topic))) == ((0, "failing"), list(range(10)))
    broker.await_line(forbidden, "TopicAuthorizationFailed", "ACL that allows Write")
    assert len([line for line in complaints(broker) if forbidden in line]) == 1

    kafka.admin("allow", forbidden, USERNAME, "write")
    await_empty(broker)
    assert numbers_of(kafka.read(forbidden)) == list(range(10))
    assert (health(broker), outcome(broker, "rejected")) == ((1, "ok"), 0)


@pytest.mark.parametrize("full", ["refuse", "drop-oldest"])
def test_a_blocked_topic_that_fills_the_buffer_leaves_room_for_the_others(kafka, bridged, client, tmp_path, full):
    forbidden = forbidden_topic(kafka)
    routes, buffer = [{"filter": "routed", "topic": forbidden}], {"disk-bytes": "256KiB", "full": full}
    broker, bridge = bridged(kafka.address("SASL"), options=sasl(tmp_path), routes=routes, buffer=buffer)
    one = client(broker)
    publish_numbered(one, "other", [0])
    await_sent(broker, 2)
    await_fact(lambda: broker.metric("corqtt_bridge_buffer_bytes") == 0, "the first records have left")
    reasons = publish_numbered(one, "routed", range(2000), size=200)
    assert set(publish_numbered(one, "other", range(1, 200), size=200)) == {0x10}
    await_sent(broker, 201)
    assert numbers_of(kafka.read(bridge.topic)) == list(range(200))

    kafka.admin("allow", forbidden, USERNAME, "write")
    await_empty(broker)
    kept = numbers_of(kafka.read(forbidden))
    assert 500 < len(kept) < 2000
    if full == "refuse":
        assert kept == [number for number, reason in enumerate(reasons) if reason == 0x10]
    else:
        assert kept == list(range(outcome(broker, "dropped_full"), 2000))


def test_records_that_grew_too_old_for_their_topic_get_the_time_of_sending(kafka, gate, bridged, client):
    topic = unique("t")
    kafka.create(topic, settings={"message.timestamp.before.max.ms": 1000})
    broker, _ = bridged(gate.address, options={"topic": topic})
    publish_numbered(client(broker), "a", range(50))
    published_at = time.time()
    await_fact(lambda: time.time() > published_at + 1, "the records are too old")
    gate.open()
    await_empty(broker)
    records = kafka.read(topic)
    assert numbers_of(records) == list(range(50))
    assert all(record.json["ts"] <= published_at < record.timestamp_ms / 1000 for record in records)
    broker.await_line("InvalidTimestamp", "message.timestamp")


def test_a_compacted_topic_takes_a_record_with_an_empty_key(kafka, bridged, client):
    topic = unique("t")
    kafka.create(topic, settings={"cleanup.policy": "compact"})
    broker, _ = bridged(kafka.address(), routes=[{"filter": "a", "topic": topic, "key": "%u"}])
    publish_numbered(client(broker), "a", [7])
    await_sent(broker, 2)
    assert [(record.key, numbers_of([record])) for record in kafka.read(topic)] == [(b"", [7])]


@pytest.mark.full
def test_records_wait_for_enough_replicas_and_for_a_leader(bridged, client):
    # the second broker starts again only when its former session has timed out
    settings = {"broker.session.timeout.ms": 15_000}
    with contextlib.closing(Kafka(settings)) as first, contextlib.closing(Kafka(settings, joins=first)) as second:
        replicated, remote = unique("t"), unique("t")
        first.create(replicated, settings={"min.insync.replicas": 2})
        first.create(remote)
        first.admin("move", replicated, 1, 2)
        first.admin("move", remote, 2)
        first.await_leaders(remote, [2])
        first.await_in_sync(replicated, 2)
        second.process.terminate()
        second.process.wait(DEADLINE * 2)
        first.await_in_sync(replicated, 1)

        # the first broker of the list is down
        options = {"brokers": [second.address(), first.address()], "topic": replicated}
        broker, _ = bridged(None, options=options, routes=[{"filter": "remote", "topic": remote}])
        one = client(broker)
        for topic in ("replicated", "remote"):
            publish_numbered(one, topic, range(100))
        broker.await_line(replicated, "NotEnoughReplicas", "min.insync.replicas")
        broker.await_line(remote, "LeaderNotAvailable")
        assert (health(broker), outcome(broker, "sent")) == ((0, "failing"), 0)
        second.start()
        await_empty(broker, DEADLINE * 2)
        assert [numbers_of(first.read(topic)) for topic in (replicated, remote)] == [list(range(100))] * 2
