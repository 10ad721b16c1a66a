# SPDX-License-Identifier: Apache-2.0
"""On each disk that the manual recommends, a forgotten session is trimmed, and nobody is refused."""

import contextlib
import random
import re

import pytest

from harness import V5
from harness.broker import ROOT
from harness.cluster import Cluster
from harness.faults.disks import STORES, ext4, needs_loop, needs_root, run, tmpfs
from harness.servers.redis import store_flags
from harness.sessions import resumed, sleeper
from harness.waiting import until
from harness.wire import PUBACK, opened, publish

MB = 1_000_000
LEAST, HOME, SITE, NODE = 32 * MB, 64 * MB, 256 * MB, 1000 * MB
# the devices and the retained topics of each single broker
LOADS = {LEAST: (10, 300), HOME: (100, 3000), SITE: (10_000, 30_000)}
PICTURE_BYTES = 1_500_000
LIMIT = "corqtt_store_queued_max_bytes"
NOISE = random.Random(1).randbytes(4 * MB)


def test_these_are_the_disks_of_the_manual():
    def sizes(page):
        found = re.findall(r"(\d+) ([MG])B of disk", (ROOT / "docs" / page).read_text())
        return {int(number) * {"M": MB, "G": 1000 * MB}[unit] for number, unit in found}

    assert sizes("limits.md") == {HOME, SITE, NODE}
    assert sizes("install.md") == {LEAST}


def publish_all(broker, topics, size, at_once, **flags):
    """Publishes messages that begin with their number, `at_once` at a time. Each must be accepted."""
    wire, _ = opened(broker)
    for first in range(0, len(topics), at_once):
        packets = []
        for pid, topic in enumerate(topics[first : first + at_once]):
            start = (first + pid) * 7919 % (len(NOISE) - size)
            payload = b"%08d" % (first + pid) + NOISE[start : start + size - 8]
            packets.append(publish(V5, topic, payload, qos=1, pid=pid + 1, **flags))
        wire.send(*packets)
        for _ in packets:
            assert wire.expect(PUBACK).reason < 0x80, f"refused after {first} of {len(topics)}:\n{broker.log_tail()}"
    wire.close()


def overflow(nodes, size, at_once, times):
    """Forgets a session on each node, publishes so many `times` the limit to them, and checks what the sessions have then."""
    patient = sleeper(nodes[0], "letter")
    publish_all(nodes[0], ["letter"] * 10, 100, 10)
    forgotten = [sleeper(node, "flood") for node in nodes]
    limit = nodes[0].metric(LIMIT)
    count = times * limit // size
    publish_all(nodes[0], ["flood"] * count, size, at_once)

    for node, name in zip(nodes, forgotten, strict=True):
        until(lambda node=node: node.metric("corqtt_store_queued_bytes") <= node.metric(LIMIT), bool, "it is trimmed")
        assert not re.search("no room|cannot reclaim|are refused", "".join(node.lines)), node.log_tail()
        oldest = int(resumed(node, V5, name).expect_message().payload[:8])
        assert limit / 2 < (count - oldest) * size <= node.metric(LIMIT)
        until(lambda node=node: node.metric("corqtt_messages_dropped_total"), oldest.__eq__, "each drop is counted")
    wire = resumed(nodes[0], V5, patient)
    assert [int(wire.expect_message().payload[:8]) for _ in range(10)] == list(range(10))


def settled_broker(spawn, disk, store, disk_bytes):
    """A broker with the sessions and retained messages that its disk is meant for."""
    broker = spawn(arguments=store_flags(store, disk / "store"), level="info", shards=4)
    devices, topics = LOADS[disk_bytes]
    for number in range(devices):
        sleeper(broker, f"command/device{number}")
    publish_all(broker, [f"home/state/{number}" for number in range(topics)], 100, 500, retain=True)
    publish_all(broker, ["home/picture"], PICTURE_BYTES, 1, retain=True)
    return broker


@needs_root
@pytest.mark.parametrize("store", ["fjall", pytest.param("redb", marks=pytest.mark.full)])
def test_a_home_s_disk_outlasts_a_flood(spawn, tmp_path, store):
    with tmpfs(tmp_path, HOME) as disk:
        overflow([broker := settled_broker(spawn, disk, store, HOME)], 16_400, 25, 4)
        broker.stop()


def test_what_a_gone_client_left_unacknowledged_is_trimmed_before_a_short_queue(spawn, tmp_path):
    limit, size, count = 1 << 20, 20_000, 20
    broker = spawn(arguments=store_flags("fjall", tmp_path / "store"), conf=f"mqtt: {{limits: {{queued-bytes: {limit}}}}}")
    patient = sleeper(broker, "letter")
    publish_all(broker, ["letter"] * 10, 1000, 10)
    for number in range(3):
        wire = resumed(broker, V5, sleeper(broker, f"command/{number}"))
        publish_all(broker, [f"command/{number}"] * count, size, 10)
        for _ in range(count):
            wire.expect_message(acknowledge=False)
        wire.close()
        until(lambda: broker.metric("clients_connected"), lambda open_now: open_now == 0, "the client is gone")

    until(lambda: broker.metric("corqtt_store_queued_bytes") <= limit, bool, "it is trimmed")
    until(lambda: broker.metric("corqtt_messages_dropped_total"), bool, "the drops are counted")
    wire = resumed(broker, V5, patient)
    assert [int(wire.expect_message().payload[:8]) for _ in range(10)] == list(range(10))


def test_queues_of_one_message_are_trimmed_by_what_exceeds_the_limit(spawn, tmp_path):
    limit, size, count = 1 << 20, 100_000, 30
    conf = f"mqtt: {{limits: {{queued-bytes: {limit}}}}}"
    broker = spawn(arguments=store_flags("fjall", tmp_path / "store"), conf=conf, shards=2)
    topics = [f"firmware/{number}" for number in range(count)]
    for topic in topics:
        sleeper(broker, topic)
    publish_all(broker, topics, size, 1)
    until(lambda: broker.metric("corqtt_store_queued_bytes") <= limit, bool, "they are trimmed")
    # each shard drops whole messages
    assert broker.metric("corqtt_store_queued_bytes") > limit - 3 * size


# A size just above a power of two takes the most room in redb.
FLOODS = [
    (LEAST, 16_400, 25),
    (LEAST, PICTURE_BYTES, 1),
    (HOME, 100, 500),
    (HOME, 4200, 1000),
    (HOME, PICTURE_BYTES, 4),
    (SITE, 1000, 500),
    (SITE, PICTURE_BYTES, 20),
]


@pytest.mark.full
@needs_loop
@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize(("disk_bytes", "size", "at_once"), FLOODS)
def test_a_single_broker_refuses_nobody(spawn, tmp_path, store, disk_bytes, size, at_once):
    with tmpfs(tmp_path, 2 * disk_bytes) as memory, ext4(memory, disk_bytes) as disk:
        overflow([broker := settled_broker(spawn, disk, store, disk_bytes)], size, at_once, 4)
        broker.stop()


@pytest.mark.full
@needs_loop
@pytest.mark.parametrize("store", STORES)
def test_small_messages_that_come_one_by_one_are_trimmed_too(spawn, tmp_path, store):
    """Each is a row of its own in each queue, which fjall keeps with its key and copies in a compaction."""
    sessions, size = 100, 100
    with tmpfs(tmp_path, 2 * HOME) as memory, ext4(memory, HOME) as disk:
        broker = settled_broker(spawn, disk, store, HOME)
        for _ in range(sessions):
            sleeper(broker, "flood")
        count = 2 * broker.metric(LIMIT) // sessions // size
        publish_all(broker, ["flood"] * count, size, 1)
        assert broker.metric("corqtt_messages_dropped_total") > count * sessions / 3
        broker.stop()


@pytest.mark.full
@needs_root
@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize(("size", "at_once"), [(1000, 500), (PICTURE_BYTES, 4)])
@pytest.mark.timeout(900)
def test_a_cluster_refuses_nobody(tmp_path, store, size, at_once):
    with contextlib.ExitStack() as stack:
        for place in range(3):
            (disk := tmp_path / str(place)).mkdir()
            run("mount", "-t", "tmpfs", "-o", f"size={NODE}", "tmpfs", disk)
            stack.callback(run, "umount", "--lazy", disk)
        cluster = Cluster(3, directory=tmp_path, store=store, level="info", at_once=True)
        stack.callback(cluster.kill)
        cluster.await_votes()
        overflow(cluster.nodes, size, at_once, 3)
