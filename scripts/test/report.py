# SPDX-License-Identifier: Apache-2.0
"""What a run prints: a line per event, the output of failed jobs, and at the end each stage's time and the totals."""

import collections
import re
import shlex
import time
from dataclasses import dataclass

from job import Counts, Job
from paths import ROOT
from plan import SETUP, Step
from process import Exit

OUTPUT_LINES_MAX = 300
FAILED_TESTS_MAX = 20
# A failed test in the output of pytest, cargo, Go, Node and the simulation.
FAILED_TEST = re.compile(r"^(?:(?:FAILED|ERROR) |test .* FAILED$|--- FAIL|✖ |seed \d+: ).*", re.MULTILINE)


@dataclass
class Totals:
    """Of one stage."""

    seconds: float = 0
    cpu_seconds: float = 0
    passed: int = 0
    failed: int = 0
    skipped: int = 0


def clock(seconds: float) -> str:
    return f"{round(seconds) // 60}:{round(seconds) % 60:02}"


def shell_line(job: Job) -> str:
    """The command with its own environment variables, to repeat it by hand."""
    line = shlex.join([*(f"{name}={value}" for name, value in job.env.items()), *map(str, job.command)])
    return line if job.cwd == ROOT else f"cd {shlex.quote(str(job.cwd))} && {line}"


def counts_of(step: Step, status: int, output: str) -> Counts:
    """A job that fails, or a suite that runs no test, counts as at least one failed test."""
    if step.job.count is None:
        if status != 0:
            return Counts(failed=0 if step.job.optional else 1)
        return Counts(passed=0 if step.stage == SETUP else 1)
    counts = step.job.count(output)
    is_failure = status != 0 or counts.passed + counts.skipped == 0
    return Counts(counts.passed, max(counts.failed, int(is_failure)), counts.skipped, counts.skip_reasons)


class Report:
    """Collects the results of one run."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self._stages: dict[str, Totals] = collections.defaultdict(Totals)
        self._failures: list[str] = []
        # By name, whether each job that has ended has passed.
        self.verdicts: dict[str, bool] = {}
        # The jobs in which tests were skipped, by reason.
        self._skips: dict[str, list[str]] = collections.defaultdict(list)

    def started(self, step: Step) -> None:
        self._say(step, "started")

    def interrupted(self, step: Step) -> None:
        self._say(step, f"interrupted; see {step.job.log}")

    def skipped(self, step: Step, reason: str) -> None:
        self._say(step, f"skipped: {reason}")
        self._stages[step.stage].skipped += 1
        self._skips[reason].append(step.job.name)

    def ended(self, step: Step, ended: Exit) -> None:
        job, totals = step.job, self._stages[step.stage]
        output = job.log.read_text(errors="replace")
        counts = counts_of(step, ended.status, output)
        totals.seconds += ended.seconds
        totals.cpu_seconds += ended.cpu_seconds
        totals.passed += counts.passed
        totals.failed += counts.failed
        totals.skipped += counts.skipped
        for reason in set(counts.skip_reasons):
            self._skips[reason].append(job.name)
        self.verdicts[job.name] = not counts.failed
        verdict = "FAILED" if counts.failed else f"unavailable (see {job.log})" if ended.status else "ok"
        tests = f", {counts.passed} passed" if job.count else ""
        self._say(step, f"{verdict} after {clock(ended.seconds)}, CPU {clock(ended.cpu_seconds)}{tests}")
        if counts.failed:
            print(*output.splitlines()[-OUTPUT_LINES_MAX:], f"command: {shell_line(job)}", "", sep="\n", flush=True)
            self._failures.append(f"{job.name}: exit status {ended.status}; see {job.log}")
            self._failures += [f"  {line}" for line in FAILED_TEST.findall(output)[:FAILED_TESTS_MAX]]

    def close(self) -> bool:
        """Prints the summary, and returns whether everything passed."""
        print(f"\n{'stage':<14}{'time':>7}{'CPU':>7}{'passed':>8}{'failed':>8}{'skipped':>9}")
        for name, of in self._stages.items():
            print(f"{name:<14}{clock(of.seconds):>7}{clock(of.cpu_seconds):>7}{of.passed:>8}{of.failed:>8}{of.skipped:>9}")
        print(f"The run took {clock(time.monotonic() - self._started)}; stages overlap.\n")
        skips = [f"{reason} ({', '.join(jobs)})" for reason, jobs in sorted(self._skips.items())]
        for title, lines in (("Skipped:", skips), ("Failed:", self._failures)):
            if lines:
                print(title, *(f"  {line}" for line in lines), "", sep="\n")
        totals = self._stages.values()
        failed = sum(of.failed for of in totals)
        print(f"{sum(of.passed for of in totals)} passed, {failed} failed, {sum(of.skipped for of in totals)} skipped")
        return failed == 0

    def _say(self, step: Step, text: str) -> None:
        print(f"[{clock(time.monotonic() - self._started):>6}] {step.job.name}: {text}", flush=True)
