# SPDX-License-Identifier: Apache-2.0
"""Long queues and outboxes, which move, survive restarts and are adopted in pages."""

import contextlib
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5
from harness.faults.keeping import READY_SECONDS
from harness.servers.redis import Redis, store_flags
from harness.sessions import HASTY, attempt, await_adoption, await_held
from harness.traffic.backlog import PAGES_READ, SMALL_PAGES, Consumer, Producer, await_pages, checked_rows, has_only
from harness.waiting import await_fact
from harness.wire import Wire, connect, persistent

COUNT = 400
ALL = list(range(COUNT))
# An outbox begins soon, and no session starts fresh for want of its holder.
TIMEOUTS = {"link-stall": "1s", "holder-timeout": "300s"}

embedded_stores = pytest.mark.parametrize("store", ("fjall", pytest.param("redb", marks=pytest.mark.full)))


def long_queue(node, topic, count=COUNT):
    """An offline session at this node, with so many QoS 2 messages."""
    consumer = Consumer().begin(node, topic).leave()
    Producer(node).fill(topic, range(count), qos=2)
    return consumer


def start_connect(node, consumer):
    wire = Wire(node, V5)
    wire.send(connect(V5, consumer.name, **persistent(V5)))
    return wire


def await_no_queues(cluster):
    await_fact(lambda: all(has_only(node, 0) for node in cluster.nodes), "no node keeps a copy of the queue")


@embedded_stores
def test_a_long_queue_moves_under_traffic(own_cluster, store):
    cluster = own_cluster(store=store, env=SMALL_PAGES)
    first, second, third = cluster.nodes
    consumer, producer, has_moved = Consumer().begin(third, "t").leave(), Producer(second), threading.Event()
    producer.fill("t", ALL, qos=2)

    def publish_on():
        count = COUNT
        while not has_moved.is_set():
            producer.fill("t", [count], qos=2)
            count += 1
        return count

    with ThreadPoolExecutor(1) as pool:
        publishing = pool.submit(publish_on)
        try:
            for moves, node in enumerate((first, second, third), 1):
                consumer.resume(node).take(moves * 50)
        finally:
            has_moved.set()
        count = publishing.result()
    assert consumer.take(count).drain(third) == list(range(count))
    for node in cluster.nodes:
        await_pages(node)
    await_no_queues(cluster)


@pytest.mark.full
def test_a_connect_waits_for_a_long_move_until_its_own_deadline(own_cluster):
    """One claim lasts 1.5 s here, and the CONNECT may wait 8 s. A slow machine needs even longer for the move."""
    settings = {"env": {"CORQTT_PAGE_BYTES": "256"}, "mqtt": {"limits": {"connect-timeout": "2s"}}}
    holder, _, other = own_cluster(store="fjall", **settings).nodes
    consumer, began = long_queue(holder, "t", 2000), time.monotonic()
    with contextlib.closing(start_connect(other, consumer)) as mover:
        connack, seconds = mover.receive(), time.monotonic() - began
    print(f"{connack} after {seconds:.1f} s")
    assert seconds > 7 if connack is None else (connack.reason, connack.resumed) == (0, True)


@pytest.mark.full
def test_a_connect_at_the_holder_is_admitted_during_a_long_move(own_cluster):
    # with a page for each message, the move takes far longer than a CONNECT
    cluster, count = own_cluster(store="fjall", env={"CORQTT_PAGE_BYTES": "256"}), 5000
    holder, _, other = cluster.nodes
    consumer = long_queue(holder, "t", count)
    pages = holder.metric(PAGES_READ)
    mover = start_connect(other, consumer)
    await_fact(lambda: holder.metric(PAGES_READ) > pages + 1, "the move has begun")
    _, connack = attempt(holder, V5, consumer.name)
    assert (connack.reason, connack.resumed) == (0, True)
    mover.expect_closed()
    assert consumer.resume(holder).drain(holder) == list(range(count))
    await_no_queues(cluster)


@pytest.mark.full
@pytest.mark.doubles
@pytest.mark.parametrize("store", ("fjall", "redb"))
@pytest.mark.parametrize("returns_to", (0, 2), ids=("old-holder", "new-holder"))
def test_a_crash_at_the_step_stage_loses_nothing_and_leaves_no_pages(own_cluster, store, returns_to):
    cluster = own_cluster(store=store, env=SMALL_PAGES, cluster=TIMEOUTS)
    cluster.nodes[2].stop()
    cluster.nodes[2] = cluster.spawn(2, env=SMALL_PAGES | {"CORQTT_CRASH_AT": "stage:30"})
    cluster.await_ready()
    consumer = long_queue(cluster.nodes[0], "t")
    start_connect(cluster.nodes[2], consumer).expect_closed()
    assert cluster.nodes[2].wait() == -signal.SIGABRT
    cluster.bring_back(2)
    cluster.await_ready(seconds=READY_SECONDS)
    node = cluster.nodes[returns_to]
    assert consumer.resume(node).drain(node) == ALL
    consumer.leave()
    await_no_queues(cluster)
    cluster.nodes[2].stop()
    assert checked_rows(store_flags(store, cluster.directory / "2" / "store"))["chunks"] == 0


@embedded_stores
def test_a_long_outbox_survives_a_restart_of_its_node(own_cluster, store):
    cluster = own_cluster(store=store, env=SMALL_PAGES, cluster=TIMEOUTS)
    consumer, producer = Consumer().begin(cluster.nodes[2], "t").leave(), Producer(cluster.nodes[1])
    cluster.nodes[2].kill()
    producer.fill("t", ALL, qos=2)
    await_held(cluster.nodes[1], ["node3"], messages=COUNT)
    cluster.nodes[1].kill()
    cluster.bring_back(1, 2)
    await_held(cluster.nodes[1], [])
    await_pages(cluster.nodes[1])
    assert consumer.resume(cluster.nodes[2]).drain(cluster.nodes[2]) == ALL


@pytest.mark.full
def test_the_long_queue_and_outbox_of_a_dead_node_are_adopted_from_redis(own_cluster):
    with contextlib.closing(Redis()) as redis:
        cluster = own_cluster(store="redis", redis=redis, env=SMALL_PAGES, cluster=TIMEOUTS)
        first, second, dead = cluster.nodes
        adopted, addressee = long_queue(dead, "queue"), Consumer().begin(second, "outbox").leave()
        producer = Producer(dead)
        second.kill()
        producer.fill("outbox", ALL, qos=2)
        await_held(dead, ["node2"], messages=COUNT)
        dead.kill()
        cluster.bring_back(1)
        await_adoption(cluster, 2)
        for consumer in (adopted, addressee):
            assert consumer.resume(first).take(COUNT).drain(first) == ALL


@pytest.mark.full
def test_a_short_queue_does_not_pay_for_a_long_one_that_moves_in(own_cluster):
    cluster = own_cluster(store="fjall", env={"CORQTT_PAGE_BYTES": "256"}, mqtt={"limits": {"queued-bytes": "1MiB"}})
    first, second, _ = cluster.nodes
    short, long = Consumer().begin(first, "short").leave(), Consumer().begin(second, "long").leave()
    Producer(first).fill("short", range(400), sizes=[1000])
    Producer(second).fill("long", range(800), sizes=[1000])
    assert long.resume(first).drain(first) == list(range(800))
    assert short.resume(first).drain(first) == list(range(400))


@pytest.mark.parametrize(
    ("count", "size"),
    [(8, 5000), pytest.param(40, 1000, marks=pytest.mark.full), pytest.param(200, 5000, marks=pytest.mark.full)],
    ids=["short", "short-of-small-messages", "long"],
)
def test_adopted_queues_share_their_common_messages_again(own_cluster, count, size):
    cluster = own_cluster(store="fjall", cluster=dict(HASTY))
    *survivors, dead = cluster.nodes
    consumers = [Consumer().begin(dead, "all").leave() for _ in range(20)]
    Producer(dead).fill("all", range(count), sizes=[size])
    dead.kill()
    await_adoption(cluster, 2)
    assert count * size < sum(node.metric("corqtt_store_queued_bytes") for node in survivors) < 4 * count * size
    for consumer, node in zip(consumers, survivors * 10, strict=True):
        assert consumer.resume(node).drain(node) == list(range(count))
