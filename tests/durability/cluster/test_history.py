# SPDX-License-Identifier: Apache-2.0
"""A node at rest gives back what past traffic has taken. `scripts/measure.sh cluster history` measures that at full size."""

import time

import pytest

from harness import V5, Deadline, unique
from harness.broker import resident_bytes
from harness.cluster import await_equal_tables, client
from harness.sessions import admitted, leave, resumed
from harness.traffic.churn import PAYLOAD, clear_retained, disk_bytes, retain_all

pytestmark = pytest.mark.full

MIB = 1 << 20
# a store keeps so many tombstones that no member needs
OBSOLETE_KEPT = 4096
# three comparisons, 30 s apart, make a tombstone obsolete
OBSOLETE_SECONDS = 100
PATIENCE_SECONDS = 60


def await_below(what, measure, limit, seconds=PATIENCE_SECONDS):
    deadline = Deadline(f"{what} at most {limit:,}", seconds)
    while (found := measure()) > limit:
        print(what, found)
        deadline.left()
        time.sleep(1)


def largest_store(cluster):
    return max(disk_bytes(cluster.directory / str(place) / "store") for place in cluster.places)


def test_memory_returns_after_the_last_retained_message_is_cleared(own_cluster):
    cluster = own_cluster(store="fjall")

    def memory():
        return max(resident_bytes(node.process.pid, "RssAnon") for node in cluster.nodes)

    before = memory()
    clear_retained(cluster, "jobs", 50_000)
    await_below("memory", memory, before + 32 * MIB)


def test_logs_and_journals_at_rest_shrink_and_lose_nothing(own_cluster):
    cluster, name, topic = own_cluster(store="fjall"), unique("s"), unique("t/")
    subscriber, _ = admitted(cluster.nodes[0], V5, name)
    subscriber.subscribe(topic, 1)
    publisher, before = client(cluster.nodes[0]), largest_store(cluster)
    for _ in range(100):
        assert publisher.publish(topic, bytes(64 << 10), qos=1).reason == 0
        subscriber.expect_message()
    subscriber.expect_alive()
    leave(subscriber)
    assert publisher.publish(topic, b"before the rest", qos=1).reason == 0
    assert largest_store(cluster) > before + 8 * MIB
    await_below("disk", lambda: largest_store(cluster), before + MIB)

    assert publisher.publish(topic, b"after it", qos=1).reason == 0
    cluster.kill()
    cluster.bring_back(1, 2)
    cluster.await_ready(1, 2, seconds=PATIENCE_SECONDS)
    deadline = Deadline("the session is adopted", PATIENCE_SECONDS)
    while not any(node.metric("corqtt_store_queued_messages") == 2 for node in cluster.nodes[1:]):
        deadline.pause()
    subscriber = resumed(cluster.nodes[1], V5, name)
    assert [subscriber.expect_message().payload for _ in range(2)] == [b"before the rest", b"after it"]


@pytest.mark.timeout(420)
def test_tombstones_wait_for_a_member_that_is_away_and_then_go(own_cluster):
    cluster, count = own_cluster(store="fjall"), 3 * OBSOLETE_KEPT

    def tombstones():
        return [node.metric("corqtt_store_tombstones") for node in cluster.nodes if node.is_running]

    retain_all(cluster, "jobs", count, PAYLOAD)
    await_equal_tables(cluster)
    cluster.nodes[2].stop()
    retain_all(cluster, "jobs", count, b"", places=(0, 1))
    # no event says that nothing was dropped
    time.sleep(OBSOLETE_SECONDS)
    assert tombstones() == [count, count]

    cluster.bring_back(2)
    cluster.await_ready(seconds=PATIENCE_SECONDS)
    await_equal_tables(cluster)
    await_below("tombstones", lambda: max(tombstones()), OBSOLETE_KEPT, OBSOLETE_SECONDS + PATIENCE_SECONDS)

    cluster.kill()
    cluster.bring_back(*cluster.places)
    cluster.await_ready(seconds=PATIENCE_SECONDS)
    await_equal_tables(cluster)
    assert [node.metric("corqtt_table_digest", table="retained") for node in cluster.nodes] == [0, 0, 0]
    assert max(tombstones()) <= OBSOLETE_KEPT
