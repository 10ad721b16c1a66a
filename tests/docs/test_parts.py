# SPDX-License-Identifier: Apache-2.0
"""The tiers, and the parts of the full one, as docs/testing.md lists them."""

import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def run(*flags):
    return subprocess.run([ROOT / "scripts/test.sh", *flags], capture_output=True, text=True, check=False)


def jobs(*flags):
    return [line for line in run("--list", *flags).stdout.splitlines() if not line.startswith("set-up")]


def test_each_job_of_the_full_tier_is_in_one_part():
    parts = re.search(r"the parts are (.*)", run("--part=none").stderr)[1].split(", ")
    in_parts = [job for part in parts for job in jobs(f"--part={part}")]
    assert len(in_parts) > 100
    assert sorted(in_parts) == sorted(jobs("--full"))
    manual = (ROOT / "docs/testing.md").read_text()
    assert [part for part in parts if f"`{part}`" not in manual] == []


def test_the_quick_tier_installs_only_python_packages():
    set_up = [line.split()[-1] for line in run("--list").stdout.splitlines() if line.startswith("set-up")]
    assert sorted(set_up) == ["build-quick", "python-packages-quick"]


def test_the_rest_has_each_job_of_ci_that_is_not_quick_as_a_whole():
    assert set(jobs("--rest")) < set(jobs("--ci"))
    assert [job.split()[-1] for job in set(jobs("--ci")) - set(jobs("--rest"))] == ["wire-1-epoll-redb"]
