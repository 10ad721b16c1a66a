# SPDX-License-Identifier: Apache-2.0
"""The queue while no Kafka is there: its limits, its policies, and restarts of the broker."""

import socketserver
import threading

import pytest

from harness import LARGE_DEADLINE, V311
from harness.broker import resident_bytes
from harness.outputs.kafka_bridge import await_empty, await_sent, numbered, numbers_of, outcome, publish_numbered
from harness.transport import LOOPBACK
from harness.waiting import await_fact
from harness.wire import publish

MIB = 1 << 20
SMALL = {"memory-bytes": "32KiB", "disk-bytes": "96KiB"}


@pytest.mark.parametrize("is_async", [False, True])
def test_a_backlog_of_the_size_of_the_memory_drains_in_order(kafka, gate, bridged, client, is_async):
    broker, bridge = bridged(gate.address, is_async=is_async, conf="mqtt: {limits: {memory-max: 64MiB}}")
    broker.await_line("cannot reach Kafka")
    one, size, count = client(broker), 4096, 16_000
    before = resident_bytes(broker.process.pid)
    for first in range(0, count, 400):
        publish_numbered(one, "a", range(first, first + 400), size)
        # with async: true the publisher could run ahead of a slow disk
        written = (first + 400) * size - 3 * MIB
        await_fact(lambda at_least=written: broker.metric("corqtt_bridge_buffer_disk_bytes") >= at_least, "the backlog is queued")
        await_fact(lambda: broker.metric("corqtt_store_backlog_operations") == 0, "the backlog is on disk")
    backlog = broker.metric("corqtt_bridge_buffer_bytes")
    assert backlog >= 30 * 2 * MIB
    await_fact(lambda: broker.metric("corqtt_bridge_buffer_age_seconds") >= 1, "the backlog has an age")

    gate.open()
    await_empty(broker, LARGE_DEADLINE)
    grown = resident_bytes(broker.process.pid, "VmHWM") - before
    print(f"backlog {backlog / MIB:.0f} MiB, peak of resident memory {grown / MIB:.1f} MiB above the start")
    assert grown < backlog / 2
    assert numbers_of(kafka.read(bridge.topic)) == list(range(count))
    assert outcome(broker, "dropped_full") == 0 and broker.metric("corqtt_bridge_up") == 1


@pytest.mark.parametrize(
    ("is_async", "buffer", "kib"), [(True, {}, 128), (False, {"full": "drop-oldest"}, 96), (True, {"disk-bytes": 0}, 32)]
)
def test_drop_oldest_keeps_the_newest_records_and_counts_the_others(kafka, gate, bridged, client, is_async, buffer, kib):
    broker, bridge = bridged(gate.address, is_async=is_async, buffer={**SMALL, **buffer})
    publisher = client(broker)
    # What waits when the exporter begins may be the backlog of a higher limit, and is kept.
    broker.await_line("cannot reach Kafka")
    assert set(publish_numbered(publisher, "a", range(3000), size=200)) == {0x10}
    await_fact(lambda: broker.metric("corqtt_bridge_buffer_bytes") <= kib << 10, "the buffer is within its limits")
    broker.await_line("an output's queue has no room", "output=kafka")
    gate.open()
    await_fact(lambda: outcome(broker, "sent") + outcome(broker, "dropped_full") == 3001, "each record is sent or counted")
    kept = numbers_of(kafka.read(bridge.topic))
    assert kept == list(range(3000 - len(kept), 3000))
    # a record takes less than 400 bytes, with its part of a chunk's overhead
    assert (kib << 10) / 400 < len(kept) == outcome(broker, "sent") < 700
    assert outcome(broker, "refused_full") == 0


@pytest.mark.parametrize(("is_async", "buffer"), [(False, {}), (True, {"full": "refuse"})])
def test_refuse_turns_away_bridged_qos_1_and_2_only(kafka, gate, bridged, client, is_async, buffer):
    broker, bridge = bridged(gate.address, is_async=is_async, buffer={**SMALL, **buffer}, rules={"topics": ["a"], "filters": ["-"]})
    subscriber, one, old = client(broker), client(broker), client(broker, version=V311)
    subscriber.subscribe("#")
    reasons = publish_numbered(one, "a", range(1000), size=200)
    accepted = reasons.count(0)
    assert 300 < accepted < 700 and reasons == [0] * accepted + [0x97] * (1000 - accepted)
    assert one.publish("a", numbered(1000, 200), qos=2).reason == 0x97
    one.publish("a", numbered(1001, 200))
    assert one.publish("not-bridged", numbered(1002), qos=1).reason == 0
    received = [int(subscriber.expect_message().payload.split()[0]) for _ in range(accepted + 2)]
    assert received == [*range(accepted), 1001, 1002]
    assert outcome(broker, "dropped_full") == 1
    old.send(publish(V311, "a", numbered(1003, 200), qos=1, pid=1))
    old.expect_closed()
    assert outcome(broker, "refused_full") == 1000 - accepted + 2

    gate.open()
    await_empty(broker)
    assert one.publish("a", numbered(1004, 200), qos=1).reason == 0
    one.close()
    subscriber.close()
    broker.stop()
    assert numbers_of(kafka.read(bridge.topic)) == [*range(accepted), 1004]


def test_a_full_store_refuses_publishes_and_loses_none(kafka, gate, bridged, client):
    # without queued-bytes the bridge has no share, which would be full before the store is
    broker, bridge = bridged(gate.address, conf="mqtt: {limits: {store-bytes: 4MiB, queued-bytes: 0}}", rules={"topics": ["a"]})
    one, count = client(broker), 0
    while (reason := one.publish("a", numbered(count, 50_000), qos=1).reason) == 0x10:
        count += 1
        assert count * 50_000 < 32 * MIB
    assert (reason, outcome(broker, "refused_full")) == (0x97, 1)
    assert one.publish("not-bridged", qos=1).reason == 0x10

    gate.open()
    broker.await_line("the store has room again")
    await_fact(lambda: one.publish("a", numbered(count), qos=1).reason == 0x10, "publishes are taken again")
    await_empty(broker)
    assert numbers_of(kafka.read(bridge.topic)) == list(range(count + 1))


@pytest.mark.full
def test_the_records_behind_a_full_store_keep_to_their_part_of_the_memory(gate, bridged, client):
    conf = "mqtt: {limits: {store-bytes: 4MiB, queued-bytes: 0, memory-max: 64MiB}}"
    broker, _ = bridged(gate.address, conf=conf, shards=4, is_async=True)
    one = client(broker)
    for number in range(1000):
        assert one.publish("a", numbered(number, 50_000), qos=1).reason == 0x10
    # 8 MiB for pages, and 2 MiB for one shard's overflow
    assert broker.metric("corqtt_held_bytes") < 12 * MIB


def test_an_answer_that_is_too_large_for_the_memory_is_not_read(bridged):
    class Oversized(socketserver.StreamRequestHandler):
        def handle(self):
            self.rfile.read(int.from_bytes(self.rfile.read(4)))
            self.wfile.write((60 * MIB).to_bytes(4))

    with socketserver.TCPServer((LOOPBACK, 0), Oversized) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        broker, _ = bridged(f"{LOOPBACK}:{server.server_address[1]}", conf="mqtt: {limits: {memory-max: 64MiB}}")
        broker.await_line("needs a larger mqtt.limits.memory-max")
        server.shutdown()


def test_a_stop_without_kafka_leaves_the_records_in_the_store_for_the_next_start(kafka, gate, bridged, client, spawn):
    broker, bridge = bridged(gate.address, is_async=True)
    one = client(broker, "c1")
    publish_numbered(one, "a", range(500))
    one.close()
    broker.stop()
    broker.await_line("events stay in the store", "output=kafka", "events=502")

    bridge.settings["kafka-options"]["brokers"] = [kafka.address()]
    for _ in range(2):
        again = spawn(conf=bridge.conf(), arguments=bridge.store_flags())
        await_empty(again)
        again.stop()
    records = kafka.read(bridge.topic)
    assert (numbers_of(records), len(records)) == (list(range(500)), 502)


@pytest.mark.parametrize("store", ["memory", "redb"])
def test_a_stop_sends_the_last_records_and_the_goodbyes(kafka, bridged, client, store):
    broker, bridge = bridged(kafka.address(), store=store, is_async=True)
    one = client(broker, "c1")
    await_sent(broker, 1)
    publish_numbered(one, "a", range(2000))
    broker.terminate()
    one.expect_refused(0x8B)
    one.close()
    broker.stop()
    records = kafka.read(bridge.topic)
    assert (numbers_of(records), records[-1].json["action"]) == (list(range(2000)), "disconnect")
