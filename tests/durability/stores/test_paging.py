# SPDX-License-Identifier: Apache-2.0
"""Queues that are longer than their part in memory: the rest is only in the store, and comes back in pages."""

import lzma
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5
from harness.backup import corqtt
from harness.client import World
from harness.cluster import get
from harness.servers.redis import Redis, store_flags
from harness.site import Site
from harness.traffic.backlog import (
    ENDED_MEMBER,
    QUEUED_BYTES,
    SMALL_PAGES,
    Consumer,
    Producer,
    await_pages,
    checked_rows,
    dropped,
    has_only,
    payload_of,
)
from harness.waiting import await_fact
from harness.wire import properties

COUNT = 300
ALL = list(range(COUNT))
QUOTA_EXCEEDED = 0x97
MIB = 1 << 20
# Overwrites the middle chunk of the only queue.
DAMAGE = """
local keys = redis.call('ZRANGE', 'comqtt:c01:chunks:keys', 0, -1)
return redis.call('HSET', 'comqtt:c01:chunks', keys[math.floor(#keys / 2)], string.rep('\\255', 40))
"""


def stores(*default):
    """Runs a test on each store; CI's tier takes only those that are named."""
    ways = [pytest.param(way, marks=[pytest.mark.full] * (way not in default)) for way in ("fjall", "redb", "redis")]
    return pytest.mark.parametrize("store", ways, indirect=True)


class Store:
    """Starts brokers on the same store."""

    def __init__(self, spawn, way, path):
        self.redis = Redis() if way == "redis" else None
        self.flags = store_flags(way, path, self.redis)
        self._spawn, self._brokers = spawn, []

    def start(self, limits=None, env=SMALL_PAGES):
        conf = str({"mqtt": {"limits": limits or {}}})
        self._brokers.append(self._spawn(conf=conf, arguments=self.flags, env=env, level="info"))
        return self._brokers[-1]

    def close(self):
        for broker in self._brokers:
            broker.kill()
            # pytest shows it if the test has failed
            print(broker.log_tail(25))
        if self.redis is not None:
            self.redis.close()
        assert not any(broker.panicked for broker in self._brokers)


@pytest.fixture
def store(request, spawn, tmp_path):
    if os.environ.get("CORQTT_TEST_DOUBLES"):
        pytest.skip("the doubles keep nothing")
    made = Store(spawn, request.param, tmp_path / "store")
    yield made
    made.close()


def await_drops(broker, reason, count):
    """The broker may tell numbers of a moment ago."""
    await_fact(lambda: dropped(broker, reason) == dropped(broker) == count, f"{count} drops as {reason}, and no others")


def assert_no_queue_rows(store, broker):
    await_fact(lambda: has_only(broker, 0), "all stored queues are gone")
    broker.stop()
    rows = checked_rows(store.flags)
    assert not any(rows[table] for table in ("queues", "chunks", "bodies", "references", "discarded")), rows


@stores("fjall", "redb", "redis")
@pytest.mark.parametrize("qos", (1, 2))
def test_a_long_queue_drains_whole_and_in_order_across_kills(store, qos):
    broker = store.start()
    consumer = Consumer().begin(broker, "t").leave()
    Producer(broker).fill("t", ALL, qos)
    broker.kill()
    broker = store.start()
    consumer.resume(broker).take(COUNT // 2)
    broker.kill()
    broker = store.start()
    numbers = consumer.resume(broker).drain(broker)
    assert (consumer.distinct if qos == 1 else numbers) == ALL
    await_pages(broker)
    consumer.leave()
    assert_no_queue_rows(store, broker)


@stores("fjall")
@pytest.mark.parametrize("qos", (1, 2))
def test_new_messages_stay_behind_a_queue_that_drains(store, qos):
    broker = store.start()
    consumer, producer = Consumer().begin(broker, "t").leave(), Producer(broker)
    producer.fill("t", ALL, qos)
    consumer.resume(broker)
    with ThreadPoolExecutor(1) as pool:
        publishing = pool.submit(producer.fill, "t", range(COUNT, 3 * COUNT), qos)
        consumer.take(3 * COUNT)
        publishing.result()
    assert consumer.drain(broker) == list(range(3 * COUNT))
    await_pages(broker)


@pytest.mark.full
@pytest.mark.timeout(600)
@pytest.mark.parametrize("size", [1, 3])
def test_one_queue_may_take_all_of_queued_bytes(tmp_path, size):
    with Site(tmp_path / "site", size, {"mqtt": {"limits": {"queued-bytes": "2GiB"}}}) as site:
        holder, numbers = site.nodes[0], range(1100)
        consumer = Consumer().begin(holder, "t").leave()
        Producer(site.nodes[-1]).fill("t", numbers, sizes=[MIB])
        assert sum(map(dropped, site.nodes)) == 0
        assert consumer.resume(holder).drain(holder) == list(numbers)


@stores("fjall")
def test_a_backlog_larger_than_memory_max_is_whole(store):
    limits, size, numbers = {"memory-max": "64MiB", "queued-bytes": 0}, 64 << 10, range(1300)
    broker = store.start(limits, env=None)
    consumer = Consumer().begin(broker, "t").leave()
    Producer(broker).fill("t", numbers, sizes=[size])
    assert dropped(broker) == 0
    broker.kill()
    broker = store.start(limits, env=None)
    assert broker.metric(QUEUED_BYTES) >= len(numbers) * size > 64 * MIB
    assert consumer.resume(broker).drain(broker) == list(numbers)


@stores("redb")
def test_drop_oldest_takes_the_front_of_a_stored_range(store):
    limits, kept = {"queue-messages": 100}, 100
    broker = store.start(limits)
    consumer = Consumer().begin(broker, "t").leave()
    Producer(broker).fill("t", ALL)
    await_fact(lambda: has_only(broker, kept), "the oldest messages have left the store")
    await_drops(broker, "queue-full-oldest", COUNT - kept)
    broker.kill()
    broker = store.start(limits)
    # the marker needs room in the queue
    assert consumer.resume(broker).take(kept).drain(broker) == ALL[-kept:]


@stores("fjall")
def test_expired_messages_leave_the_front_unasked_and_are_skipped_elsewhere(store):
    broker, front = store.start(), 100
    consumer = Consumer().begin(broker, "t").leave()
    lasting, brief = ALL[front::2], properties(message_expiry=1)
    messages = [("t", payload_of(number, 20), None if number in lasting else brief) for number in ALL]
    assert set(Producer(broker).offer(messages, qos=1)) == {0}
    World(broker, V5).alarm(2)
    await_fact(lambda: dropped(broker, "expired") >= front, "the expired front of the queue is dropped")
    assert consumer.resume(broker).drain(broker) == lasting
    await_drops(broker, "expired", COUNT - len(lasting))


@stores("fjall")
def test_queued_bytes_trims_the_longest_queue(store):
    broker, count, size = store.start({"queued-bytes": MIB}), 1000, 2000
    short, long = (Consumer().begin(broker, topic).leave() for topic in ("short", "long"))
    producer = Producer(broker)
    producer.fill("short", range(50), sizes=[size])
    producer.fill("long", range(count), sizes=[size])

    def is_trimmed():
        return broker.metric(QUEUED_BYTES) <= MIB and has_only(broker, 50 + count - dropped(broker))

    await_fact(is_trimmed, "the queues are within queued-bytes")
    assert short.resume(broker).drain(broker) == list(range(50))
    numbers = long.resume(broker).drain(broker)
    assert numbers == list(range(count - len(numbers), count))
    await_drops(broker, "queue-full-oldest", count - len(numbers))
    assert MIB // 2 < len(numbers) * size < MIB


@stores("fjall")
def test_queues_above_a_lowered_limit_lose_only_what_new_messages_add(store):
    broker, count, size = store.start(), 1000, 2000
    old, live = Consumer().begin(broker, "old").leave(), Consumer().begin(broker, "live")
    Producer(broker).fill("old", range(count), sizes=[size])
    live.leave()
    broker.kill()
    broker = store.start({"queued-bytes": MIB // 4})
    producer = Producer(broker)
    producer.fill("old", range(count, count + 100), sizes=[size])
    await_fact(lambda: dropped(broker) >= 100, "the new messages have displaced old ones")
    await_fact(lambda: broker.metric("corqtt_store_queued_bytes") <= broker.metric("corqtt_store_queued_max_bytes"), "trimmed")
    old.resume(broker).take(500).leave()
    lost = old.distinct[0]
    assert lost < 110
    await_fact(lambda: dropped(broker) == lost, "each lost message is counted")
    live.resume(broker)
    for number in range(300):
        producer.fill("live", [number], sizes=[size])
        live.take(number + 1)
    old.resume(broker).drain(broker)
    assert old.distinct == list(range(lost, count + 100))
    await_fact(lambda: broker.metric("corqtt_store_queued_max_bytes") == MIB // 4, "the setting is in force")


@stores("fjall", "redis")
def test_a_backlog_that_a_member_has_left_keeps_its_allowance_across_a_crash(store):
    """The dump's 300 jobs have 240 kB."""
    limit, count, size = 400_000, 60, 4000
    corqtt("store", "load", "-", *store.flags, stdin=lzma.decompress(ENDED_MEMBER.read_bytes()))
    broker = store.start({"queued-bytes": limit})
    other = Consumer().begin(broker, "other").leave()
    await_fact(lambda: broker.metric("corqtt_store_queued_max_bytes") > limit + 240_000, "the jobs have passed on")
    broker.kill()
    broker = store.start({"queued-bytes": limit})
    Producer(broker).fill("other", range(count), sizes=[size])
    assert other.resume(broker).drain(broker) == list(range(count))
    assert Consumer("other").resume(broker).take(COUNT).drain(broker) == ALL


@stores("redb")
def test_queued_bytes_rejects_for_the_longest_queue_first(store):
    broker, size = store.start({"queued-bytes": MIB, "queue-full": "reject"}), 4000
    short, long = (Consumer().begin(broker, topic).leave() for topic in ("short", "long"))
    producer, accepted = Producer(broker), 0
    while (reasons := producer.offer([("long", payload_of(accepted, size), None)], qos=1)) == [0]:
        accepted += 1
        assert accepted * size < MIB, "the longest queue has left no room"
    assert reasons == [QUOTA_EXCEEDED]
    assert accepted * size > MIB * 3 // 4
    producer.fill("short", range(10), sizes=[20])
    assert short.resume(broker).drain(broker) == list(range(10))
    assert long.resume(broker).take(accepted).drain(broker) == list(range(accepted))
    await_drops(broker, "queue-full-rejected", 1)


@stores("fjall", "redis")
def test_clean_start_on_a_long_queue_leaves_no_rows(store):
    broker = store.start()
    ended, other = (Consumer().begin(broker, "t").leave() for _ in range(2))
    Producer(broker).fill("t", ALL)
    assert ended.begin(broker).drain(broker) == []
    ended.leave()
    await_fact(lambda: has_only(broker, COUNT), "the old queue is deleted")
    await_drops(broker, "session-ended", COUNT)
    # it has shared its bodies with the deleted queue
    assert other.resume(broker).drain(broker) == ALL
    other.leave()
    assert_no_queue_rows(store, broker)


@stores("fjall")
@pytest.mark.parametrize("plain_step", (COUNT, 3), ids=("shared", "mixed"))
@pytest.mark.parametrize("ends", (False, True), ids=("leaves", "ends"))
def test_the_long_queue_of_a_group_member_is_passed_on(store, ends, plain_step):
    """The first message is a plain one, so that no shared message is in flight."""
    broker, plain = store.start(), ALL[::plain_step]
    shared = [number for number in ALL if number not in plain]
    member = Consumer(receive_maximum=1).begin(broker, "plain", "$share/group/shared")
    messages = [("plain" if number in plain else "shared", payload_of(number, 200), None) for number in ALL]
    assert set(Producer(broker).offer(messages, qos=2)) == {0}
    other = Consumer().begin(broker, "$share/group/shared")
    if ends:
        member.begin(broker)
    member.leave()
    assert sorted(other.take(len(shared)).drain(broker)) == shared
    assert member.resume(broker).drain(broker) == ([] if ends else plain)
    await_drops(broker, "session-ended", len(plain) if ends else 0)
    member.leave()
    other.leave()
    assert_no_queue_rows(store, broker)


@pytest.mark.doubles
@pytest.mark.parametrize("store", ["redis"], indirect=True)
def test_a_damaged_chunk_costs_only_its_messages(store):
    broker, size = store.start(), 100
    consumer = Consumer().begin(broker, "t").leave()
    Producer(broker).fill("t", ALL, sizes=[size])
    broker.stop()
    assert store.redis.command("EVAL", DAMAGE, "0") == b":0\r\n"
    broker = store.start()
    numbers = consumer.resume(broker).drain(broker)
    lost = sorted(set(ALL) - set(numbers))
    assert 0 < len(lost) <= int(SMALL_PAGES["CORQTT_PAGE_BYTES"]) // size + 1
    assert numbers == ALL[: lost[0]] + ALL[lost[-1] + 1 :]
    await_fact(lambda: broker.metric("corqtt_store_damaged_rows_total") == 1, "the damaged row is counted")
    broker.await_line("damaged", consumer.name)
    consumer.leave()
    assert_no_queue_rows(store, broker)


@pytest.mark.doubles
@pytest.mark.parametrize("store", ["redis"], indirect=True)
def test_a_drain_waits_while_redis_is_away(store):
    broker = store.start()
    consumer = Consumer().begin(broker, "t").leave()
    Producer(broker).fill("t", ALL)
    consumer.resume(broker).take(50)
    assert get(broker, "/readyz")[1]["store"] == "ok"
    store.redis.kill()
    with ThreadPoolExecutor(1) as pool:
        draining = pool.submit(consumer.take, COUNT)
        await_fact(lambda: broker.metric("corqtt_store_read_failures_total"), "a read fails")
        # the commits of the acknowledgements fail too
        await_fact(lambda: get(broker, "/readyz")[1]["store"] in ("unreadable", "unreachable"), "/readyz shows the failure")
        store.redis.start()
        draining.result()
    assert consumer.drain(broker) == ALL
    await_fact(lambda: get(broker, "/readyz")[1]["store"] == "ok", "/readyz shows the recovery")
    assert dropped(broker) == 0
