# SPDX-License-Identifier: Apache-2.0
"""`sticky`, `hash-client` and `hash-topic`: a job waits for the member of its key."""

import pytest

from harness import V5
from harness.servers.redis import Redis, store_flags
from harness.traffic.crew import AWAY_SECONDS, HANGS, Crew
from harness.wire import PUBACK, opened, publish

pytestmark = pytest.mark.full


def test_sticky_waits_for_its_member_and_goes_on_in_order_with_the_next(site, closing):
    crew = closing(Crew(site.nodes, "sticky"))
    workers = [crew.hire(0.01) for _ in range(3)]
    crew.publish(300, via=[crew.publisher()])
    crew.until(lambda: len(crew.done) >= 100, "the work has begun")
    (chosen,) = [worker for worker in workers if worker.done]
    chosen.disconnect()
    crew.await_done()
    assert crew.done == crew.accepted
    assert len([worker for worker in workers if worker.done]) == 2


@pytest.mark.parametrize("qos", [1, 2])
def test_hash_client_keeps_each_publishers_order_while_workers_join(site, closing, qos):
    crew = closing(Crew(site.nodes, "hash-client"))
    first = crew.hire(0.005, qos=qos)
    crew.publish(900, qos=qos, via=[crew.publisher(site.nodes[at % len(site.nodes)]) for at in range(30)])
    for count in (100, 200):
        crew.until(lambda count=count: len(crew.done) >= count, "the work goes on")
        crew.hire(0.005, qos=qos)
    crew.await_done()
    for publisher in range(30):
        assert [number for number in crew.done if number % 30 == publisher] == list(range(publisher, 900, 30))
    assert len(first.done) < 800


def keys_of(numbers):
    return {number % 60 for number in numbers}


@pytest.mark.parametrize(
    ("count", "padding", "qos", "job_seconds"),
    [(1800, 0, 1, HANGS), (600, 100_000, 1, HANGS), (300, 100_000, 2, HANGS), (600, 100_000, 1, 0.15)],
)
def test_a_key_that_waits_holds_up_no_other(site, closing, count, padding, qos, job_seconds):
    crew = closing(Crew(site.nodes, "hash-topic"))
    stuck, other = crew.hire(qos=qos), crew.hire(qos=qos)
    publishers = [crew.publisher()]
    crew.publish(60, via=publishers, key=lambda number: number % 60)
    crew.await_done()
    stuck.job_seconds, free = job_seconds, keys_of(other.done)
    assert 0 < len(free) < 60
    numbers = crew.publish(count, via=publishers, qos=qos, key=lambda number: number % 60, padding=padding)
    crew.await_done(number for number in numbers if number % 60 in free)
    assert len(stuck.done) < 0.7 * sum(number % 60 not in free for number in crew.accepted)
    assert keys_of(other.done) == free, "a key has moved although the members are the same"
    stuck.job_seconds = 0
    crew.await_each_done_once()
    assert sorted(crew.done, key=lambda number: number % 60) == sorted(crew.accepted, key=lambda number: number % 60)


def test_a_member_that_holds_the_memory_for_pages_holds_up_no_other_key(spawn, closing, tmp_path):
    """Each shard has 4 MiB for pages, and the member that hangs holds 8 MB."""
    conf = "mqtt: {limits: {memory-max: 512MiB}, shared: {strategy: hash-topic, windows: {workers: 80}}}"
    crew = closing(Crew([spawn(conf=conf, arguments=store_flags("fjall", tmp_path), shards=16)]))
    stuck, other = crew.hire(), crew.hire()
    publishers = [crew.publisher()]
    crew.await_done(crew.publish(60, via=publishers, key=lambda number: number % 60))
    stuck.job_seconds, free = HANGS, keys_of(other.done)
    numbers = crew.publish(420, via=publishers, key=lambda number: number % 60, padding=100_000)
    crew.await_done(number for number in numbers if number % 60 in free)
    stuck.job_seconds = 0
    crew.await_each_done_once()
    assert sorted(crew.done, key=lambda number: number % 60) == sorted(crew.accepted, key=lambda number: number % 60)


def test_a_key_has_several_qos_2_jobs_with_its_member(site, closing):
    crew = closing(Crew(site.nodes, "sticky"))
    worker = crew.hire(HANGS, qos=2)
    numbers = crew.publish(20, via=[crew.publisher()], qos=2)
    crew.until(lambda: worker.held == numbers[:4], "the member holds its window")


def test_a_qos_2_job_of_a_gone_member_holds_its_key_only_for_seconds(site, closing):
    crew = closing(Crew(site.nodes, "hash-topic"))
    gone = crew.hire(HANGS, qos=2, connect={"receive_maximum": 1})
    held, *later = crew.publish(20, via=[crew.publisher()], qos=2)
    crew.until(lambda: gone.inbox, "the member holds a job")
    heir = crew.hire(qos=2)
    crew.work_for(1)
    assert (gone.held, heir.done) == ([held], [])
    gone.drop()
    crew.await_done(later, seconds=AWAY_SECONDS + 4)
    assert heir.done == later


def test_a_job_needs_no_commit_once_it_is_done_and_waits_for_one_otherwise(closing, spawn, tmp_path):
    redis = closing(Redis())
    conf = "mqtt: {shared: {strategy: hash-topic}}"
    broker = spawn(conf=conf, arguments=store_flags("redis", tmp_path, redis), shards=1)
    member, other, publisher = (closing(opened(broker)[0]) for _ in range(3))
    member.subscribe("$share/workers/jobs", 1)
    publisher.publish("jobs", b"founds the home", qos=1)
    member.expect_message()
    redis.pause()
    # later changes stay in the open batch behind this commit
    other.send(publish(V5, "state", b"on", qos=1, pid=1, retain=True))
    other.expect_alive()
    publisher.send(publish(V5, "jobs", b"done", qos=1, pid=7))
    member.expect_message()
    assert publisher.expect(PUBACK).pid == 7

    publisher.send(publish(V5, "jobs", b"left", qos=1, pid=8))
    member.expect_message(acknowledge=False)
    heir = closing(opened(broker)[0])
    heir.subscribe("$share/workers/jobs", 1)
    member.close()
    assert heir.expect_message(acknowledge=False).payload == b"left"
    publisher.expect_alive()
    redis.resume()
    assert publisher.expect(PUBACK).pid == 8
