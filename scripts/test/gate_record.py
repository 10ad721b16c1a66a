# SPDX-License-Identifier: Apache-2.0
"""On which commit each stage of the gate last passed. The record outlasts a run, so that single stages can be repeated."""

import json
import re
import subprocess
from collections.abc import Mapping

import tools
from gate import GATE
from paths import DIST_BINARY, ROOT, TARGET

RECORD = TARGET / "test-gate.json"
DIRTY = "-dirty"


def checkout() -> str:
    """The commit, as scripts/package.sh names it. New files count as changes too, because they can be tests."""
    commit = subprocess.check_output(["git", "rev-parse", "--short=12", "HEAD"], cwd=ROOT, text=True).strip()
    return commit + DIRTY * bool(subprocess.check_output(["git", "status", "--porcelain"], cwd=ROOT))


def commit_of_binary() -> str:
    try:
        version = subprocess.run([DIST_BINARY, "--version"], capture_output=True, text=True, check=False).stdout
    except OSError:
        version = ""
    return match[1] if (match := re.search(r"\((.+)\)", version)) else "an unknown commit"


class GateRecord:
    """Made before the run's first job."""

    def __init__(self) -> None:
        self._began_at = checkout()
        # By stage, on what it has last "passed", and on what it has "failed" since.
        self._stages: dict[str, dict[str, str]] = json.loads(RECORD.read_text()) if RECORD.exists() else {}

    def add(self, verdicts: Mapping[str, bool]) -> None:
        """`verdicts` tells by name whether a job has passed. It lacks the jobs that were skipped or interrupted."""
        # An edit or a commit during the run may have reached some of its jobs.
        tree = self._began_at if checkout() == self._began_at else self._began_at.removesuffix(DIRTY) + DIRTY
        binary = commit_of_binary()
        for stage, jobs in GATE.items():
            has_other_binary = binary != tree and any(tools.PACKAGES in job.needs for job in jobs)
            tested = f"{tree} with the binary of {binary}" if has_other_binary else tree
            passed = {verdicts.get(job.name) for job in jobs}
            if False in passed:
                self._stages.setdefault(stage, {})["failed"] = tested
            elif passed == {True}:
                self._stages[stage] = {"passed": tested}
        (new := RECORD.with_suffix(".new")).write_text(json.dumps(self._stages, indent=2) + "\n")
        new.replace(RECORD)

    def summary(self) -> str:
        tree, lines = checkout(), [f"{'gate':<14}last passed on"]
        for stage in GATE:
            results = self._stages.get(stage, {})
            since = f"; then FAILED on {results['failed']}" if "failed" in results else ""
            lines.append(f"{stage:<14}{results.get('passed', 'no commit')}{since}")
        if tree.endswith(DIRTY):
            lines.append("The checkout has changes that are not committed, so this run does not count for a release.")
        elif missing := [stage for stage in GATE if self._stages.get(stage) != {"passed": tree}]:
            lines.append(f"To pass the gate on {tree}, run: scripts/test.sh --gate {' '.join(missing)}")
        else:
            lines.append(f"{tree} has passed the gate.")
        return "\n".join(lines)
