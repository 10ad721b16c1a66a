# SPDX-License-Identifier: Apache-2.0
"""Which member gets a job, how many it holds, and what becomes of those that it leaves."""

import time

import pytest
import yaml

from harness import V5
from harness.servers.redis import store_flags
from harness.sessions import leave
from harness.site import dropped
from harness.traffic.crew import AWAY_SECONDS, HANGS, Crew
from harness.wire import PUBCOMP, PUBLISH, PUBREC, ack, opened, persistent, publish

pytestmark = pytest.mark.full

FIRST_WINDOW = 4


def await_holding(crew, worker, count):
    crew.until(lambda: len(worker.inbox) >= count, f"the worker holds {count} jobs")
    return worker.held


def test_a_silent_member_gets_no_more_than_its_first_window(crew):
    silent = crew.hire(HANGS)
    crew.publish(100)
    crew.work_for(3)
    assert len(silent.held) == FIRST_WINDOW
    crew.hire()
    crew.await_done(set(crew.accepted) - set(silent.held))
    assert len(silent.held) == FIRST_WINDOW


def test_a_member_holds_about_two_seconds_of_jobs(crew):
    worker = crew.hire(0.1)
    crew.publish(200)
    crew.until(lambda: len(worker.done) >= 40, "four seconds of jobs are done")
    assert 10 <= worker.most_held <= 25


@pytest.mark.parametrize("receive_maximum", [1, 7])
def test_a_member_holds_no_more_than_its_receive_maximum(crew, receive_maximum):
    worker = crew.hire(0.005, connect={"receive_maximum": receive_maximum})
    crew.publish(200)
    crew.await_each_done_once()
    assert worker.most_held == receive_maximum


def test_the_window_of_a_member_that_acknowledges_in_batches_grows_severalfold(crew):
    batcher = crew.hire(HANGS)
    crew.publish(2000)
    for batch in (FIRST_WINDOW, 20, 100):
        await_holding(crew, batcher, batch)
        crew.work_for(2.5)
        while batcher.inbox:
            batcher.finish()
    await_holding(crew, batcher, 1000)


def test_a_key_sets_the_window_of_a_group(own_site, closing):
    site = own_site({"mqtt": {"shared": {"windows": {"wide": 50, "narrow": 1}}}})
    wide, narrow = (closing(Crew(site.nodes, name)) for name in ("wide", "narrow"))
    silent, limited = wide.hire(HANGS), wide.hire(HANGS, connect={"receive_maximum": 20})
    wide.publish(200)
    await_holding(wide, silent, 50)
    wide.work_for(1)
    assert (len(silent.held), len(limited.held)) == (50, 20)
    worker = narrow.hire(0.005)
    narrow.publish(100)
    narrow.await_each_done_once()
    assert worker.most_held == 1


def test_clean_members_are_balanced_too(crew):
    first = crew.hire(0.02, clean=True)
    crew.publish(400)
    second = crew.hire(0.02, clean=True)
    crew.await_each_done_once()
    assert min(len(first.done), len(second.done)) >= 140


def test_a_qos_0_member_takes_from_a_backlog_in_memory_only_if_there_is_no_other_kind(crew):
    busy = crew.hire(HANGS, clean=True)
    crew.publish(100)
    await_holding(crew, busy, FIRST_WINDOW)
    careless = crew.hire(qos=0, clean=True)
    crew.work_for(2.5)
    assert careless.done == []
    busy.disconnect(session_expiry_interval=0)
    crew.await_each_done_once()


def test_a_qos_0_member_takes_from_a_backlog_only_as_fast_as_it_reads(crew):
    """20 MB are more than the broker buffers for a reader, so it would otherwise drop some."""
    busy = crew.hire(HANGS, clean=True)
    crew.publish(1000, padding=20_000)
    crew.hire(qos=0, clean=True)
    opened(busy.broker, V5, busy.id)[0].close()
    # nothing reads the worker's socket meanwhile
    time.sleep(2)
    crew.await_each_done_once()


def test_qos_0_messages_wait_for_no_window_and_are_not_stored(crew):
    crew.scale_to_zero(1)
    publisher = crew.publisher()
    crew.publish(10, via=[publisher], qos=0)
    (marker,) = crew.publish(1, via=[publisher])
    silent = crew.hire(HANGS)
    assert await_holding(crew, silent, 1) == [marker]
    live = crew.publish(50, via=[publisher], qos=0)
    assert await_holding(crew, silent, 51) == [marker, *live]


def test_a_member_whose_rules_forbid_a_job_does_not_use_it_up(own_site, closing, tmp_path):
    rules = {"root": {"#": 3}, "limited": {"jobs/#": 1, "jobs/secret": 0}}
    users = {name: {"password": name, "acl": acl} for name, acl in rules.items()}
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    site = own_site({"auth": {"way": 1, "datasource": 5, "conf-path": str(tmp_path / "users.yml")}})
    crew = closing(Crew(site.nodes, root="jobs"))
    limited = [crew.hire(user="limited") for _ in range(3)]
    publishers = [crew.publisher(node, "root") for node in site.nodes]

    def publish():
        return crew.publish(600, via=publishers, key=lambda number: "secret" if number % 2 else "open")

    # the forbidden jobs wait, and hold up no other
    crew.await_done(publish()[::2])
    crew.hire(0.001, user="root")
    crew.await_done()
    publish()
    crew.await_each_done_once()
    assert not any(number % 2 for worker in limited for number in worker.done)
    assert dropped(site.nodes, "not-authorized") == 0


def test_a_qos_0_message_goes_to_a_member_that_may_read_it(own_site, closing, tmp_path):
    rules = {"root": {"#": 3}, "limited": {"jobs/#": 1, "jobs/secret": 0}}
    users = {name: {"password": name, "acl": acl} for name, acl in rules.items()}
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    site = own_site({"auth": {"way": 1, "datasource": 5, "conf-path": str(tmp_path / "users.yml")}})
    crew = closing(Crew(site.nodes, root="jobs"))
    for _ in range(12):
        crew.hire(user="limited")
    publishers = [crew.publisher(node, "root") for node in site.nodes]
    crew.publish(30, via=publishers, qos=0, key=lambda _: "secret")
    crew.until(lambda: dropped(site.nodes, "not-authorized") == 30, "what no member may read is counted once")
    reader = crew.hire(user="root")
    numbers = crew.publish(90, via=publishers, qos=0, key=lambda _: "secret")
    crew.await_done(numbers)
    assert sorted(reader.done) == numbers


@pytest.mark.parametrize("clean", [False, True], ids=["persistent", "clean"])
def test_what_a_member_leaves_returns_to_the_head_of_the_backlog_in_order(crew, clean):
    leaver = crew.hire(HANGS, clean=clean)
    crew.publish(60, via=[crew.publisher()])
    left = await_holding(crew, leaver, FIRST_WINDOW)
    heir = crew.hire(HANGS, connect={"receive_maximum": 1})
    await_holding(crew, heir, 1)
    leaver.drop()
    crew.work_for(AWAY_SECONDS + 2)
    heir.job_seconds = 0.02
    crew.await_each_done_once()
    assert [number for number in heir.done if number in left] == left
    # the heir's shard has fetched a few jobs ahead
    assert heir.done.index(left[-1]) < 15, heir.done


def test_a_member_that_is_back_at_once_keeps_its_jobs(crew):
    worker = crew.hire(HANGS)
    crew.publish(FIRST_WINDOW)
    held = await_holding(crew, worker, FIRST_WINDOW)
    other = crew.hire()
    worker.drop()
    worker.come_back()
    crew.work_for(AWAY_SECONDS + 1)
    assert (worker.held, other.done) == (held, [])
    assert all(job.dup for job in worker.inbox)


def test_a_late_puback_acknowledges_no_other_job(crew):
    late = crew.hire(HANGS)
    crew.publish(FIRST_WINDOW)
    await_holding(crew, late, FIRST_WINDOW)
    old_ids = [job.mid for job in late.inbox]
    late.drop()
    heir = crew.hire()
    crew.await_each_done_once()
    heir.disconnect(session_expiry_interval=0)

    late.come_back()
    crew.publish(FIRST_WINDOW)
    await_holding(crew, late, FIRST_WINDOW)
    for packet_id in old_ids:
        late.paho.ack(packet_id, 1)
    crew.hire()
    late.disconnect(session_expiry_interval=0)
    crew.await_each_done_once()


def test_a_qos_2_job_that_was_sent_stays_with_its_member(crew):
    holder = crew.hire(HANGS, qos=2)
    crew.publish(40, qos=2)
    held = await_holding(crew, holder, FIRST_WINDOW)
    holder.drop()
    heir = crew.hire(qos=2)
    crew.await_done(set(crew.accepted) - set(held))
    crew.work_for(AWAY_SECONDS + 1)
    assert not set(held) & set(heir.done)
    holder.job_seconds = 0
    holder.come_back()
    crew.await_each_done_once()


def test_a_clean_member_gets_a_qos_2_job_behind_one_that_waits_for_a_commit(spawn, closing, tmp_path):
    broker = spawn(arguments=store_flags("fjall", tmp_path), shards=1)
    absent = opened(broker, V5, "absent", **persistent(V5))[0]
    absent.subscribe("$share/stored/jobs", 2)
    leave(absent)
    member, publisher = (closing(opened(broker)[0]) for _ in range(2))
    for group in ("stored", "unstored"):
        member.subscribe(f"$share/{group}/jobs", 2)
    # these fill both first windows, so the other jobs wait in both backlogs
    publisher.send(*(publish(V5, "jobs", b"%d" % pid, qos=2, pid=pid) for pid in range(1, 21)))
    received = []
    while len(received) < 40:
        packet = member.receive()
        member.send(ack(PUBREC if packet.kind == PUBLISH else PUBCOMP, packet.pid))
        received += [int(packet.payload)] if packet.kind == PUBLISH else []
    assert sorted(received) == sorted([*range(1, 21)] * 2)
