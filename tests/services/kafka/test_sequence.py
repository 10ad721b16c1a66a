# SPDX-License-Identifier: Apache-2.0
"""The bridge with `sequence: true`, and beside a webhook."""

import contextlib
import gzip
from pathlib import Path

import pytest
import yaml

from harness import V5
from harness.outputs.kafka_bridge import Bridge, await_empty, await_sent, numbers_of, publish_numbered
from harness.servers.receiver import Receiver
from harness.wire import persistent


@pytest.mark.parametrize("is_async", [False, True])
def test_records_keep_their_order_and_a_killed_brokers_clients_are_disconnected(kafka, bridged, client, spawn, is_async):
    broker, bridge = bridged(kafka.address(), store="fjall", is_async=is_async, sequence=True)
    one = client(broker, "c1", **persistent(V5))
    one.publish("a", qos=2)
    one.subscribe("b")
    await_sent(broker, 3)
    broker.kill()
    again = spawn(conf=bridge.conf(), arguments=bridge.store_flags("fjall"))
    client(again, "c1", **persistent(V5)).close()
    again.stop()
    # a kill may repeat records
    records = list({str(record.json): record.json for record in kafka.read(bridge.topic)}.values())
    assert [record["action"] for record in records] == ["connect", "publish", "subscribe", "disconnect", "connect", "disconnect"]
    first, published, subscribed, ended, second, last = (record.get("sequence") for record in records)
    assert (published, subscribed) == (None, None)
    assert first < ended < second < last


def test_a_buffer_of_format_1_is_sent_with_sequence(kafka, spawn, tmp_path):
    fixture, sent = Path(__file__).with_name("buffer-format-1") / "bridge.redb.gz", []
    for sequence in (False, True):
        bridge = Bridge(tmp_path, kafka.address(), sequence=sequence)
        (bridge.directory / "bridge.redb").write_bytes(gzip.decompress(fixture.read_bytes()))
        await_empty(spawn(conf=bridge.conf()))
        sent.append(sorted(str(record.json) for record in kafka.read(bridge.topic)))
    assert sent[0] == sent[1] != []


def test_the_bridge_and_a_webhook_each_get_their_own_events(kafka, bridged, client):
    with contextlib.closing(Receiver()) as receiver:
        webhook = receiver.webhook(events=["client.connected", "message.publish"], topics=["both", "hook"], batch=100)
        conf = yaml.safe_dump({"events": {"webhooks": [webhook]}})
        broker, bridge = bridged(kafka.address(), conf=conf, rules={"topics": ["kafka", "both"]})
        one = client(broker, "c1")
        for at, topic in enumerate(("kafka", "both", "hook")):
            publish_numbered(one, topic, range(100 * at, 100 * at + 100))
        await_sent(broker, 201)
        await_empty(broker)
        records = kafka.read(bridge.topic)
        assert (numbers_of(records), len(records)) == (list(range(200)), 201)
        assert "sequence" not in records[0].json
        assert [int(event["payload"].split()[0]) for event in receiver.open().await_events(201)[1:]] == list(range(100, 300))
