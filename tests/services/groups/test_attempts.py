# SPDX-License-Identifier: Apache-2.0
"""The quick tests of jobs that fail; test_failures.py has the rest."""

from pathlib import Path

import pytest

from harness.command_line import check
from harness.traffic.crew import HANGS, number_of
from services.groups.supervisor import Supervisor
from services.groups.test_failures import DECLARED, Start, letters
from services.groups.test_operators import node_count, numbers, start

__all__ = ["node_count", "start"]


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


def test_check_tells_a_site_with_groups_how_to_keep_every_job(tmp_path: Path) -> None:
    def is_told(shared: str) -> bool:
        (tmp_path / "corqtt.yml").write_text(f"mqtt: {{shared: {{{shared}}}}}")
        status, report = check(tmp_path, "--conf=corqtt.yml")
        assert status == 0, report
        return "write mqtt.shared.max-attempts: 0" in report

    declared = "declared: [{group: a, filter: b}]"
    told = [is_told(shared) for shared in (declared, "max-attempts: 3", f"{declared}, max-attempts: 0", "")]
    assert told == [True, True, False, False]


def test_check_names_a_written_window_that_keys_share(tmp_path: Path) -> None:
    (tmp_path / "corqtt.yml").write_text("mqtt: {shared: {groups: {a: hash-topic, b: sticky}, windows: {a: 10, b: 10}}}")
    _, report = check(tmp_path, "--conf=corqtt.yml")
    assert [f"group {name}: one key takes" in report for name in "ab"] == [True, False]
