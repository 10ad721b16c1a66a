# SPDX-License-Identifier: Apache-2.0
"""The broker's sizes follow the machine, and it syncs only for someone who waits."""

import time

import pytest
import yaml

from harness import V5, V311
from harness.broker import resident_bytes
from harness.faults.disks import STORES, retained
from harness.servers.redis import store_flags
from harness.sessions import leave, resumed, sleeper
from harness.waiting import until
from harness.wire import opened, publish, will_of

COMMITS = "corqtt_store_commit_seconds_count"
pytestmark = pytest.mark.parametrize("store", STORES)


def test_hundreds_of_clients_fit_into_512_open_files(spawn, tmp_path, store):
    broker = spawn(arguments=store_flags(store, tmp_path), prefix=["prlimit", "--nofile=512"], level="info")
    wires = [opened(broker)[0] for _ in range(350)]
    assert wires[-1].publish("state", b"on", qos=1, retain=True).reason < 0x80
    assert broker.metric(COMMITS) > 0
    for wire in wires:
        wire.close()


def test_a_small_memory_max_brings_no_warning_about_the_cache(spawn, tmp_path, store):
    conf = yaml.safe_dump({"mqtt": {"limits": {"memory-max": "32MiB"}}})
    broker = spawn(conf=conf, arguments=store_flags(store, tmp_path), level="info")
    assert [line for line in broker.lines if "WARN" in line and "cache" in line] == []


def test_long_retained_topics_leave_memory_for_the_index_of_the_store(spawn, tmp_path, store):
    conf = yaml.safe_dump({"mqtt": {"limits": {"memory-max": "256MiB"}}})
    wire, _ = opened(spawn(conf=conf, arguments=store_flags(store, tmp_path), level="info"))
    topics = (f"{number}/".ljust(60_000, "t") for number in range(500))
    refused = next((topic for topic in topics if wire.publish(topic, b"x", qos=1, retain=True).reason == 0x97), None)
    assert refused, "30 MB of topics were retained"
    assert wire.publish("short", refused.encode(), qos=1, retain=True).reason < 0x80


def test_a_large_message_fits_into_a_small_memory_max_or_is_refused(spawn, tmp_path, store):
    conf = yaml.safe_dump({"mqtt": {"limits": {"memory-max": "32MiB"}}})
    broker = spawn(conf=conf, arguments=store_flags(store, tmp_path), level="info", shards=1)
    name, (wire, connack) = sleeper(broker, "large"), opened(broker)
    largest = b"x" * (connack.properties["maximum_packet_size"] - 100)
    assert 8_000_000 < len(largest) < 15_000_000
    code = resident_bytes(broker.process.pid, "VmHWM")
    assert wire.publish("large", largest, qos=1).reason == 0
    assert resumed(broker, V5, name).expect_message().payload == largest
    assert resident_bytes(broker.process.pid, "VmHWM") - code < 48 << 20
    wire.send(publish(V5, "large", b"x" * 15_000_000, qos=1, pid=9)[:100])
    wire.expect_refused(0x95)


def test_retained_qos_0_messages_share_a_commit_and_are_stored_within_five_seconds(spawn, tmp_path, store):
    broker = spawn(arguments=store_flags(store, tmp_path), level="info")
    wire, _ = opened(broker)
    began, before, values = time.monotonic(), broker.metric(COMMITS), {}
    for number in range(100):
        values[topic := f"sensor/{number % 30}"] = b"%d" % number
        wire.publish(topic, values[topic], retain=True)
        wire.expect_alive()
    until(lambda: broker.metric("corqtt_store_operations_total"), lambda count: count >= 100, "all are committed")
    assert broker.metric(COMMITS) - before <= (time.monotonic() - began) / 4 + 1
    broker.kill()
    assert retained(spawn(arguments=store_flags(store, tmp_path)), "sensor/#") == values


def test_a_stop_stores_them(spawn, tmp_path, store):
    broker = spawn(arguments=store_flags(store, tmp_path))
    wire, _ = opened(broker)
    wire.publish("sensor", b"1", retain=True)
    wire.expect_alive()
    broker.stop()
    assert retained(spawn(arguments=store_flags(store, tmp_path)), "sensor") == {"sensor": b"1"}


def test_devices_that_only_return_share_a_commit(spawn, tmp_path, store):
    broker = spawn(arguments=store_flags(store, tmp_path), shards=1)
    names = [sleeper(broker, "commands", V311) for _ in range(5)]
    began, before = time.monotonic(), broker.metric(COMMITS)
    for name in names * 20:
        leave(resumed(broker, V311, name))
    # each commit can make one CONNECT wait for a further one
    assert broker.metric(COMMITS) - before <= (time.monotonic() - began) * 15 + 3
    assert opened(broker)[0].publish("commands", b"on", qos=1).reason == 0
    broker.kill()
    broker = spawn(arguments=store_flags(store, tmp_path))
    assert [resumed(broker, V311, name).expect_message().payload for name in names] == [b"on"] * 5


def test_a_will_and_a_removal_are_synced_at_once(spawn, tmp_path, store):
    broker = spawn(arguments=store_flags(store, tmp_path), shards=1)
    watcher, _ = opened(broker)
    assert watcher.publish("old", b"1", qos=1, retain=True).reason < 0x80
    device, _ = opened(broker, will=will_of(V5, "device", b"offline"), will_retain=True)
    for end in (device.close, lambda: watcher.publish("old", retain=True)):
        before = broker.metric(COMMITS)
        end()
        # a message that is held back shows as a backlog
        while (backlog := broker.metric("corqtt_store_backlog_operations")) == 0 and broker.metric(COMMITS) == before:
            pass
        assert backlog == 0


def test_a_will_for_another_shard_is_in_the_next_commit(spawn, tmp_path, store):
    broker = spawn(arguments=store_flags(store, tmp_path), shards=8)
    device, _ = opened(broker, will=will_of(V5, "device", b"offline"), will_retain=True)
    until(lambda: broker.metric(COMMITS), bool, "the commit of the CONNECT")
    before = broker.metric(COMMITS)
    device.close()
    until(lambda: broker.metric(COMMITS), before.__lt__, "a commit")
    broker.kill()
    assert retained(spawn(arguments=store_flags(store, tmp_path)), "device") == {"device": b"offline"}
