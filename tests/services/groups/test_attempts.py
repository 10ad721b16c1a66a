# SPDX-License-Identifier: Apache-2.0
"""The quick tests of jobs that fail; test_failures.py has the rest."""

from pathlib import Path

from harness.command_line import check
from services.groups.supervisor import Supervisor
from services.groups.test_failures import DECLARED, Start, letters
from services.groups.test_operators import numbers, start

__all__ = ["start"]


def test_a_run_of_fatal_jobs_in_one_key_is_set_aside_and_the_key_goes_on(start: Start) -> None:
    site = start(DECLARED | {"max-attempts": 5, "strategy": "sticky"})
    crew = site.crew
    crew.publish(40, via=[crew.publisher()])
    supervisor = Supervisor(crew, 1, range(10).__contains__, clean=True)
    supervisor.until(lambda: len(crew.done) == 30, "the good jobs are done", 60)
    assert crew.done == list(range(10, 40))
    assert sorted(numbers(letters(site, 10))) == list(range(10))
    assert supervisor.crashes.total() <= 50


def test_check_tells_a_site_with_groups_how_to_keep_every_job(tmp_path: Path) -> None:
    def is_told(shared: str) -> bool:
        (tmp_path / "corqtt.yml").write_text(f"mqtt: {{shared: {{{shared}}}}}")
        status, report = check(tmp_path, "--conf=corqtt.yml")
        assert status == 0, report
        return "write mqtt.shared.max-attempts: 0" in report

    declared = "declared: [{group: a, filter: b}]"
    told = [is_told(shared) for shared in (declared, "max-attempts: 3", f"{declared}, max-attempts: 0", "")]
    assert told == [True, True, False, False]
