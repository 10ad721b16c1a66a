# SPDX-License-Identifier: Apache-2.0
"""The quick tests of jobs that fail; test_failures.py has the rest."""

import pytest

from harness.traffic.crew import HANGS, number_of
from harness.wire import PUBACK, ack, opened
from services.groups.supervisor import Supervisor
from services.groups.test_failures import DECLARED, LARGE, SOURCE, Start, letters
from services.groups.test_operators import await_group, node_count, numbers, start

__all__ = ["node_count", "start"]


@pytest.mark.parametrize("strategy", ["round-robin", pytest.param("sticky", marks=pytest.mark.full)])
def test_refused_jobs_wait_for_room_among_the_dead_letters_and_the_others_go_on(start: Start, strategy: str) -> None:
    site = start({"strategy": strategy}, {"events": {"dead-letter-bytes": "1MiB"}})
    crew, worker = site.crew, opened(site.nodes[0])[0]
    worker.subscribe(crew.filter, 1)
    for number in crew.publish(3, via=[crew.publisher()], padding=LARGE):
        job = worker.expect_message(acknowledge=False)
        assert number_of(job) == number
        worker.send(ack(PUBACK, job.pid, 0x80))
    await_group(site, backlog=2, held=0)
    for number in range(3):
        assert numbers(letters(site, 1)) == [number]
        site.ctl.run("dead-letters", SOURCE, "--delete", "--yes")
    await_group(site, backlog=0)
    worker.expect_alive()


def test_a_run_of_fatal_jobs_in_one_key_is_set_aside_and_the_key_goes_on(start: Start) -> None:
    site = start(DECLARED | {"max-attempts": 5, "strategy": "sticky"})
    crew = site.crew
    crew.publish(40, via=[crew.publisher()])
    supervisor = Supervisor(crew, 1, range(10).__contains__, clean=True)
    supervisor.until(lambda: len(crew.done) == 30, "the good jobs are done", 60)
    assert crew.done == list(range(10, 40))
    assert sorted(numbers(letters(site, 10))) == list(range(10))
    assert supervisor.crashes.total() <= 50


@pytest.mark.parametrize(
    ("windows", "connect", "earlier"),
    [
        pytest.param({}, {}, 0, id="new"),
        pytest.param({}, {}, 1000, id="was-fast", marks=pytest.mark.full),
        pytest.param({}, {"receive_maximum": 10}, 1000, id="receive-maximum", marks=pytest.mark.full),
        pytest.param({"workers": 4}, {}, 0, id="fixed", marks=pytest.mark.full),
    ],
)
def test_the_open_jobs_of_one_key_stop_no_other(
    start: Start, windows: dict[str, int], connect: dict[str, int], earlier: int
) -> None:
    site = start(DECLARED | {"strategy": "hash-topic", "windows": windows})
    crew, left_open = site.crew, []
    worker, via = crew.hire(connect=connect), [crew.publisher()]
    crew.await_done(crew.publish(earlier, via=via))
    worker.job_seconds = HANGS
    failing = crew.publish(4 + earlier, via=via, key=lambda _: "failing")
    if earlier:
        # a window shrinks while its worker is silent
        crew.work_for(2.5)
    others = crew.publish(100, via=via, key=lambda number: number % 50)

    def has_done_the_others() -> bool:
        while worker.inbox:
            if worker.inbox[0].topic.endswith("failing"):
                left_open.append(worker.inbox.popleft())
            else:
                worker.finish()
        return len(crew.done) == earlier + len(others)

    crew.until(has_done_the_others, "the other keys are done")
    assert number_of(left_open[0]) == failing[0]
    worker.inbox.extendleft(reversed(left_open))
    worker.job_seconds = 0
    crew.await_each_done_once()
    assert crew.done[earlier + len(others) :] == failing
