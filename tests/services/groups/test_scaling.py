# SPDX-License-Identifier: Apache-2.0
"""Workers with random client ids and persistent sessions are replaced, added and removed, as pods are."""

import pytest

from harness import V311
from harness.traffic.crew import Crew


def replace_one_by_one(crew, **kind):
    """Three busy workers without a Receive Maximum die, each after five more jobs. Returns them."""
    old = [crew.hire(0.05, version=V311, **kind) for _ in range(3)]
    crew.publish(600, **kind)
    for worker in old:
        goal = len(worker.done) + 5
        crew.until(lambda worker=worker, goal=goal: len(worker.done) >= goal and worker.inbox, "the worker is busy")
        worker.drop()
        crew.hire(0.01, version=V311, **kind)
    return old


@pytest.mark.full
def test_all_jobs_are_done_although_the_workers_are_replaced(crew):
    replace_one_by_one(crew, qos=1)
    crew.await_done()


@pytest.mark.full
def test_replaced_workers_keep_only_the_qos_2_jobs_that_they_held(crew):
    old = replace_one_by_one(crew, qos=2)
    # two seconds of jobs for each
    crew.until(lambda: len(crew.done) >= len(crew.accepted) - 3 * 40, "the new workers do the rest")
    for worker in old:
        worker.come_back()
    crew.await_each_done_once()


def test_new_workers_do_the_jobs_that_came_while_there_was_none(crew):
    crew.scale_to_zero()
    crew.publish(900)
    for _ in range(3):
        crew.hire()
    crew.await_each_done_once()


@pytest.mark.full
@pytest.mark.parametrize("group", ["round-robin", "random", "local-first"])
def test_added_workers_share_a_backlog(site, closing, group):
    crew = closing(Crew(site.nodes, group))
    workers = [crew.hire(0.02, connect={"receive_maximum": 10})]
    crew.publish(800)
    workers += [crew.hire(0.02, connect={"receive_maximum": 10}) for _ in range(3)]
    crew.await_each_done_once()
    shares = [len(worker.done) for worker in workers]
    assert min(shares) >= 800 / 4 * 0.7, shares
    assert max(worker.most_held for worker in workers) <= 10


def test_idle_workers_do_nearly_all_beside_a_slow_one(crew):
    slow = crew.hire(0.5)
    crew.hire()
    crew.hire()
    crew.publish(300)
    crew.until(lambda: len(crew.done) + len(slow.inbox) == 300, "only the slow worker has jobs left")
    assert len(slow.done) + len(slow.inbox) <= 15


@pytest.mark.full
@pytest.mark.parametrize("change", ["joins", "disconnects", "dies"])
def test_each_devices_jobs_are_done_in_order_while_the_workers_change(site, closing, change):
    crew = closing(Crew(site.nodes, "hash-topic"))
    workers = [crew.hire(0.01) for _ in range(3)]
    crew.publish(900, via=[crew.publisher()], key=lambda number: number % 60)
    crew.until(lambda: len(crew.done) >= 100, "the work has begun")
    if change == "joins":
        newcomer = crew.hire(0.01)
    else:
        workers[0].disconnect() if change == "disconnects" else workers[0].drop()
    crew.await_done()
    # the last PUBACK of a worker that dies may be lost
    done = list(dict.fromkeys(crew.done)) if change == "dies" else crew.done
    for device in range(60):
        assert [number for number in done if number % 60 == device] == list(range(device, 900, 60))
    assert change != "joins" or newcomer.done
