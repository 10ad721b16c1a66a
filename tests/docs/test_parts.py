# SPDX-License-Identifier: Apache-2.0
"""The parts of the full tier, as docs/testing.md lists them."""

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
