# SPDX-License-Identifier: Apache-2.0
"""A backlog is as safe as a session's queue, has the same limits, and lasts as long as its group."""

import types

import pytest

from harness.backup import Operator
from harness.restored import restored_broker, restored_cluster
from harness.site import STORE, dropped
from harness.tenants import door, listeners, put
from harness.traffic.crew import HANGS, Crew

pytestmark = pytest.mark.full

DECLARED = {"group": "workers", "filter": "jobs/#"}


def await_dropped(crew, nodes, reason, count):
    crew.until(lambda: dropped(nodes, reason) >= count, f"{count} jobs are counted as {reason}")
    assert dropped(nodes, reason) == count


def in_tenant(nodes):
    return [types.SimpleNamespace(endpoint=door(node, "acme")) for node in nodes]


@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("how", ["stop", "kill"])
def test_a_backlog_beyond_memory_outlasts_a_restart(own_site, closing, how, qos):
    site = own_site()
    crew = closing(Crew(site.nodes))
    crew.scale_to_zero(qos=qos)
    crew.publish(1500, qos=qos, padding=1000)
    site.restart(how)
    for _ in range(3):
        crew.hire(qos=qos)
    crew.await_each_done_once()


@pytest.mark.parametrize("clean", [False, True], ids=["persistent", "clean"])
def test_the_jobs_that_a_member_held_outlast_a_kill(own_site, closing, clean):
    site = own_site()
    crew = closing(Crew(site.nodes))
    crew.scale_to_zero(1)
    holder = crew.hire(HANGS, clean=clean)
    crew.publish(100)
    crew.until(lambda: holder.inbox, "the member holds jobs")
    site.restart("kill")
    crew.hire()
    crew.await_done()


def test_a_backup_has_the_backlog(own_site, closing, spawn, tmp_path):
    operator = Operator(tmp_path)
    site = own_site(operator.settings)
    crews = [closing(Crew(site.nodes)) for _ in range(2)]
    for crew in crews:
        crew.scale_to_zero(qos=2)
        crew.publish(600, qos=2, padding=500)
    backup = operator.back_up(site.nodes[0])
    site.close()
    with restored_cluster(tmp_path / "cluster", backup, STORE) as cluster:
        for crew, node in zip(crews, (restored_broker(spawn, tmp_path / "single", backup), cluster.nodes[2]), strict=True):
            crew.hire(node=node, qos=2)
            crew.await_each_done_once()


def test_jobs_expire_in_the_backlog(own_site, closing):
    site = own_site()
    crew = closing(Crew(site.nodes))
    crew.scale_to_zero()
    crew.publish(300, message_expiry_interval=1, padding=1000)
    lasting = crew.publish(30, message_expiry_interval=600)
    crew.work_for(2.1)
    worker = crew.hire(HANGS)
    crew.until(lambda: worker.inbox, "a job arrives")
    assert 500 < worker.inbox[0].property("message_expiry_interval") <= 598
    worker.job_seconds = 0
    crew.await_done(lasting)
    await_dropped(crew, site.nodes, "expired", 300)
    assert sorted(crew.done) == lasting


@pytest.mark.parametrize(
    ("policy", "reason"), [("drop-oldest", "queue-full-oldest"), ("drop-new", "queue-full-new"), ("reject", "queue-full-rejected")]
)
def test_queue_full_applies_to_a_shards_part_of_the_backlog(own_site, closing, policy, reason):
    site = own_site({"mqtt": {"limits": {"queue-messages": 50, "queue-full": policy}}})
    crew = closing(Crew(site.nodes))
    crew.scale_to_zero(1)
    numbers = crew.publish(80, via=[crew.publisher()])
    assert crew.refused == (numbers[50:] if policy == "reject" else [])
    await_dropped(crew, site.nodes, reason, 30)
    kept = numbers[30:] if policy == "drop-oldest" else numbers[:50]
    crew.hire()
    crew.await_done(kept)
    assert crew.done == kept


def test_a_backlog_counts_against_its_tenants_quota(own_site, closing):
    site = own_site(listeners=listeners())
    put(site.nodes[0], "acme", queued_bytes=200_000)
    crew = closing(Crew(in_tenant(site.nodes)))
    crew.scale_to_zero()
    crew.publish(400, via=[crew.publisher()], padding=1000)
    # jobs that arrive on several nodes at once may exceed the quota by half
    assert 170 <= len(crew.accepted) <= (300 if site.cluster else 220)
    crew.hire()
    crew.await_each_done_once()
    crew.refused.clear()
    crew.until(lambda: crew.publish(1, via=crew.workers[-1:], padding=1000)[0] in crew.accepted, "the tenant has room again")


def test_a_backlog_in_memory_is_dropped_and_counted_when_its_group_has_no_member(own_site, closing):
    site = own_site()
    crew = closing(Crew(site.nodes))
    last = crew.hire(HANGS, clean=True)
    crew.publish(200)
    last.disconnect(session_expiry_interval=0)
    await_dropped(crew, site.nodes, "group-deserted", 200)
    crew.hire()
    marker = crew.publish(1)
    crew.await_done(marker)
    assert crew.done == marker


def test_a_backlog_lasts_while_a_clean_member_is_left(own_site, closing):
    site = own_site()
    crew = closing(Crew(site.nodes))
    persistent = crew.hire(HANGS)
    crew.publish(200)
    clean = crew.hire(HANGS, clean=True)
    persistent.disconnect(session_expiry_interval=0)
    # longer than a backlog outlasts its last member
    crew.work_for(8)
    clean.job_seconds = 0
    crew.await_each_done_once()


def test_a_group_of_clean_sessions_stores_nothing(own_site, closing):
    site = own_site()
    crew = closing(Crew(site.nodes))
    crew.hire(HANGS, clean=True)
    crew.publish(200)
    site.restart("kill")
    crew.hire(clean=True)
    markers = crew.publish(3)
    crew.await_done(markers)
    crew.work_for(1.5)
    assert sorted(crew.done) == markers


def test_a_declared_group_keeps_its_jobs_for_clean_workers_and_without_any(own_site, closing):
    site = own_site({"mqtt": {"shared": {"declared": [DECLARED]}}})
    crew = closing(Crew(site.nodes, root="jobs"))
    crew.publish(300)
    worker = crew.hire(0.01, clean=True)
    crew.until(lambda: len(worker.done) >= 20, "the work has begun")
    worker.disconnect()
    # longer than the backlog of another group outlasts its last member
    crew.work_for(8)
    crew.publish(300)
    site.restart("kill")
    crew.publish(300)
    for _ in range(3):
        crew.hire(clean=True)
    crew.await_each_done_once()


def test_a_group_is_declared_only_in_its_tenant(own_site, closing):
    site = own_site({"mqtt": {"shared": {"declared": [DECLARED | {"tenant": "acme"}]}}}, listeners=listeners())
    put(site.nodes[0], "acme")
    inside, outside = (closing(Crew(nodes, root="jobs")) for nodes in (in_tenant(site.nodes), site.nodes))
    for crew in (inside, outside):
        crew.publish(90)
        crew.hire(clean=True)
    inside.await_each_done_once()
    markers = outside.publish(3)
    outside.await_done(markers)
    assert sorted(outside.done) == markers
