# SPDX-License-Identifier: Apache-2.0
"""A queued message that only changes its place costs no other message, whatever `queued-bytes` is, while publishers go on."""

import contextlib
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5
from harness.backup import url
from harness.ctl import Ctl
from harness.faults.losses import small_disks
from harness.sessions import HASTY, admitted, await_adoption
from harness.traffic.backlog import QUEUED_BYTES, Consumer, Producer, dropped, payload_of
from harness.waiting import await_fact

LIMIT, SIZE = 1 << 20, 4000
LIMIT_METRIC = "corqtt_store_queued_max_bytes"
# so many messages fill 60 % of the limit
COUNT = 150
GROUP = "$share/workers/jobs"
pytestmark = pytest.mark.full


def limited(policy="drop-oldest", **limits):
    return {"store": "fjall", "mqtt": {"limits": {"queued-bytes": LIMIT, "queue-full": policy} | limits}}


def backlog(node, topic, count=COUNT, size=SIZE):
    consumer = Consumer().begin(node, topic).leave()
    Producer(node).fill(topic, range(count), qos=2, sizes=[size])
    return consumer


@contextlib.contextmanager
def publishing(node, topics, first):
    """Publishes small messages to each topic from the number `first` on, and ten more after the block. Yields all numbers."""
    numbers, done, producer = list(range(first)), threading.Event(), Producer(node)

    def publish():
        for topic in topics:
            producer.fill(topic, [len(numbers)], qos=2, sizes=[20])
        numbers.append(len(numbers))

    def run():
        while not done.wait(0.02):
            publish()
        for _ in range(10):
            publish()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield numbers
        finally:
            done.set()
        running.result()


def move(consumer, node):
    """Takes the session to this node, and reads nothing of its queue."""
    consumer.resume(node).leave()


def end(consumer, node):
    admitted(node, V5, consumer.name, clean=True)[0].close()


def assert_whole(consumers, node, numbers, nodes):
    for consumer in consumers:
        assert consumer.resume(node).drain(node) == numbers
    assert sum(dropped(each, "queue-full-[a-z]+") for each in nodes) == 0


@pytest.mark.parametrize("policy", ["drop-oldest", "reject", "drop-new"])
def test_queues_of_several_times_the_limit_move_to_one_node(own_cluster, policy):
    cluster = own_cluster(**limited(policy))
    target, *others = cluster.nodes
    topics = [f"t/{number}" for number in range(5)]
    consumers = [backlog(target, topics[0])]
    with publishing(target, topics[:1], COUNT) as numbers:
        for topic, node in zip(topics[1:], others * 2, strict=True):
            consumers.append(backlog(node, topic))
            move(consumers[-1], target)
        await_fact(lambda: target.metric(QUEUED_BYTES) > 2.8 * LIMIT, "the node has all queues")
    assert_whole(consumers[:1], target, numbers, cluster.nodes)
    assert_whole(consumers[1:], target, list(range(COUNT)), cluster.nodes)
    await_fact(lambda: target.metric(LIMIT_METRIC) == LIMIT, "the limit is the setting again")


def test_moved_queues_cost_nothing_after_a_crash(own_cluster):
    cluster = own_cluster(**limited())
    first, second, third = cluster.nodes
    consumers = [backlog(first, "a"), backlog(second, "b")]
    with publishing(third, "ab", COUNT) as numbers:
        move(consumers[1], first)
        first.kill()
        cluster.bring_back(0)
        cluster.await_ready()
    Producer(third).fill("a", range(len(numbers), len(numbers) + 50), qos=2, sizes=[SIZE])
    assert_whole(consumers[:1], cluster.nodes[0], list(range(len(numbers) + 50)), cluster.nodes)
    assert_whole(consumers[1:], cluster.nodes[0], numbers, cluster.nodes)


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_an_abandoned_queue_is_trimmed_and_a_longer_one_that_has_moved_is_not(own_cluster, restarts):
    cluster = own_cluster(**limited())
    node, old, _ = cluster.nodes
    moved, abandoned = backlog(old, "moved", 225), Consumer().begin(node, "abandoned").leave()
    # each of these would add to the limit for good, if the allowance outlived its queue
    for number in range(3):
        visitor = backlog(cluster.nodes[2], f"visitor/{number}")
        assert visitor.resume(node).drain(node) == list(range(COUNT))
    move(moved, node)
    if restarts:
        node.kill()
        cluster.bring_back(0)
        cluster.await_ready()
        node = cluster.nodes[0]
    Producer(node).fill("abandoned", range(750), sizes=[SIZE])
    await_fact(lambda: node.metric(QUEUED_BYTES) <= node.metric(LIMIT_METRIC) < 1.95 * LIMIT, "the abandoned queue is trimmed")
    assert moved.resume(node).drain(node) == list(range(225))
    kept = abandoned.resume(node).drain(node)
    assert kept == list(range(750 - len(kept), 750))
    assert 0.8 * LIMIT < len(kept) * SIZE < LIMIT


@pytest.mark.parametrize("policy", ["drop-oldest", "reject"])
def test_an_abandoned_queue_gains_no_room_by_moving(own_cluster, policy):
    cluster = own_cluster(**limited(policy))
    consumer, accepted = backlog(cluster.nodes[0], "t"), list(range(COUNT))
    for moves, node in enumerate([*cluster.nodes[1:], cluster.nodes[0]], 1):
        move(consumer, node)
        numbers = range(1000 * moves, 1000 * moves + 2 * COUNT)
        reasons = Producer(node).offer((("t", payload_of(number, SIZE), None) for number in numbers), qos=2)
        accepted += [number for number, reason in zip(numbers, reasons, strict=True) if reason == 0]
        await_fact(lambda node=node: 0.9 * LIMIT < node.metric(QUEUED_BYTES) < 1.15 * LIMIT, "the queue has the limit")
    # those in flight are never dropped, and a full queue would refuse the marker
    in_flight = 20
    kept = consumer.resume(node).take(COUNT).drain(node)
    assert kept[in_flight:] == accepted[in_flight - len(kept) :]
    assert policy == "drop-oldest" or kept == accepted


def test_a_moved_queue_that_is_read_as_fast_as_it_grows_costs_nothing(own_cluster):
    cluster = own_cluster(**limited())
    node, old, _ = cluster.nodes
    bystander, reader, producer = backlog(node, "a"), backlog(old, "b"), Producer(node)
    reader.resume(node)
    for first in range(COUNT, 3 * COUNT, 10):
        producer.fill("b", range(first, first + 10), qos=2, sizes=[SIZE])
        reader.take(first + 10 - COUNT)
    assert reader.drain(node) == list(range(3 * COUNT))
    assert_whole([bystander], node, list(range(COUNT)), cluster.nodes)


def test_queues_that_lose_their_sharing_in_a_move_cost_nothing(own_cluster):
    """With the least memory for pages, the new node remembers 4,096 messages."""
    count, limit = 5000, 2 << 20
    cluster = own_cluster(shards=1, **limited(**{"queued-bytes": limit, "memory-max": "32MiB"}))
    node, old, third = cluster.nodes
    consumers = [Consumer(receive_maximum=500).begin(old, "all").leave() for _ in range(4)]
    Producer(old).fill("all", range(count), qos=2, sizes=[150])
    with publishing(third, ["all"], count) as numbers:
        for consumer in consumers:
            move(consumer, node)
        await_fact(lambda: node.metric(QUEUED_BYTES) > 1.3 * limit, "the messages are stored several times")
    assert_whole(consumers, node, numbers, cluster.nodes)


def pass_backlogs_on(cluster, count, size, topics):
    """Ends a group's member on each node, while these topics get new messages. Each node keeps its `count` jobs for the heir."""
    node = cluster.nodes[0]
    gone = [Consumer().begin(each, GROUP).leave() for each in cluster.nodes]
    Producer(node).fill("jobs", range(3 * count), qos=2, sizes=[size])
    bystander, heir = backlog(node, "other", 10), Consumer().begin(node, GROUP)
    with publishing(cluster.nodes[1], topics, 3 * count) as numbers:
        for member, holder in zip(gone, cluster.nodes, strict=True):
            end(member, holder)
    assert_whole([bystander], node, [*range(10), *numbers[3 * count :]], cluster.nodes)
    jobs = numbers if "jobs" in topics else numbers[: 3 * count]
    assert sorted(heir.take(len(jobs)).numbers) == jobs


@pytest.mark.parametrize("policy", ["drop-oldest", "drop-new"])
def test_the_backlogs_of_ended_members_pass_to_a_new_one(own_cluster, policy):
    pass_backlogs_on(own_cluster(**limited(policy)), COUNT, SIZE, ["jobs", "other"])


def test_the_backlogs_of_ended_members_may_exceed_the_limit_of_one_queue(own_cluster):
    pass_backlogs_on(own_cluster(**limited(**{"queue-bytes": 300 * SIZE})), COUNT, SIZE, ["other"])


def test_the_backlogs_of_ended_members_pass_on_under_the_default_of_small_disks(tmp_path):
    with small_disks(tmp_path, range(3), size="400m", store="fjall") as cluster:
        pass_backlogs_on(cluster, int(0.6 * cluster.nodes[0].metric(LIMIT_METRIC) / 50_000), 50_000, ["jobs", "other"])


def test_adopted_queues_cost_nothing(own_cluster):
    cluster = own_cluster(cluster=dict(HASTY), **limited())
    *survivors, dead = cluster.nodes
    consumers = [backlog(node, "abc"[place]) for place, node in enumerate(cluster.nodes)]
    with publishing(survivors[0], "abc", COUNT) as numbers:
        dead.kill()
        await_adoption(cluster, 2)
    assert_whole(consumers, survivors[0], numbers, survivors)


def test_an_adoption_on_small_disks_locks_nobody_out(tmp_path):
    with small_disks(tmp_path, range(3), size="300m", store="fjall", cluster=dict(HASTY)) as cluster:
        *survivors, dead = cluster.nodes
        count = int(0.82 * dead.metric(LIMIT_METRIC) / 50_000)
        consumers = [backlog(node, "abc"[place], count, 50_000) for place, node in enumerate(cluster.nodes)]
        with publishing(survivors[0], "abc", count) as numbers:
            dead.kill()
            consumers[2].resume(survivors[0]).take(count)
        assert consumers[2].drain(survivors[0]) == numbers
        for consumer, node in zip(consumers, survivors, strict=False):
            assert_whole([consumer], node, numbers, survivors)


def test_a_queue_that_the_disk_has_no_room_for_stays_and_the_others_are_adopted(tmp_path):
    def is_reported():
        status = Ctl(tmp_path, url(survivors[0])).run("status", status=None).stdout
        return "no room to adopt all sessions of node3" in status

    with small_disks(tmp_path, range(3), store="fjall", cluster=dict(HASTY), mqtt={"limits": {"queued-bytes": 0}}) as cluster:
        *survivors, dead = cluster.nodes
        short, long = backlog(dead, "short", 20, 50_000), backlog(dead, "long", 1800, 50_000)
        bystander = Consumer().begin(survivors[0], "other").leave()
        cluster.await_copies()
        fillers = [cluster.directory / str(place) / "store" / "filler" for place in range(2)]
        for filler in fillers:
            with filler.open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(filler.parent).free - (135 << 20))
        with publishing(survivors[0], ["other"], 0) as others:
            dead.kill()
            await_fact(is_reported, "status names the lack of room")
            assert short.resume(survivors[1]).drain(survivors[1]) == list(range(20))
        assert bystander.resume(survivors[0]).drain(survivors[0]) == others
        with publishing(survivors[0], ["long"], 1800) as numbers:
            for filler in fillers:
                filler.unlink()
            await_adoption(cluster, 2)
        assert_whole([long], survivors[0], numbers, survivors)
        assert not is_reported()
