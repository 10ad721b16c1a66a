# SPDX-License-Identifier: Apache-2.0
"""Runs the jobs of a plan side by side, as far as their `Load` allows."""

import os
import signal
import time
from collections.abc import Sequence
from types import FrameType

from job import Load
from plan import Step
from process import Process
from report import Report

POLL_SECONDS = 0.1
# How long interrupted jobs may take to clean up, network namespaces for example, before they are killed.
GRACE_SECONDS = 10
# Each suite starts six workers with their brokers, so more suites at once gain little.
SUITES_MAX = min(len(os.sched_getaffinity(0)), 4)


def may_start(load: Load, running: Sequence[Load]) -> bool:
    if load is Load.BACKGROUND:
        return Load.BACKGROUND not in running
    if Load.EXCLUSIVE in running:
        return False
    if load is Load.EXCLUSIVE:
        return all(other is Load.BACKGROUND for other in running)
    if load in (Load.LIGHT, Load.SUITE):
        loads = [*running, load]
        return loads.count(Load.SUITE) + loads.count(Load.LIGHT) / 2 <= SUITES_MAX
    if load is Load.COMPILER:
        # It would take cargo's lock from the build that all suites wait for.
        return Load.COMPILER not in running and Load.SETUP not in running
    return True


class Scheduler:
    """Runs one plan, and tells the report of each job."""

    def __init__(self, steps: Sequence[Step], report: Report) -> None:
        self._waiting = list(steps)
        self._running: list[tuple[Step, Process]] = []
        self._succeeded: set[str] = set()
        self._report = report
        self._signal: int | None = None

    def run(self) -> int | None:
        """Returns the signal that interrupted the run, if one did."""
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._interrupt)
        try:
            while (self._waiting or self._running) and self._signal is None:
                self._start_jobs()
                time.sleep(POLL_SECONDS)
                self._collect_jobs()
        finally:
            self._stop_jobs()
        return self._signal

    def _interrupt(self, number: int, _frame: FrameType | None) -> None:
        self._signal = number

    def _start_jobs(self) -> None:
        # While an exclusive job waits for the machine, no new job gets ahead of it.
        reserved: list[Load] = []
        unfinished = {step.job.name for step in [*self._waiting, *(step for step, _ in self._running)]}
        ready = [step for step in self._waiting if self._succeeded.issuperset(step.after) and step.job.follows not in unfinished]
        for step in ready:
            load = step.job.load
            if step.job.skip:
                self._waiting.remove(step)
                self._report.skipped(step, step.job.skip)
            elif may_start(load, [other.job.load for other, _ in self._running] + reserved):
                self._waiting.remove(step)
                self._report.started(step)
                self._running.append((step, Process(step.job)))
            elif load is Load.EXCLUSIVE and all(other.job.load is not Load.SETUP for other, _ in self._running):
                reserved = [load]

    def _collect_jobs(self) -> None:
        for step, process in list(self._running):
            if ended := process.poll():
                self._running.remove((step, process))
                self._report.ended(step, ended)
                if ended.status == 0:
                    self._succeeded.add(step.job.name)
                else:
                    self._skip_dependents(step, step.job.optional or f"{step.job.name} failed")

    def _skip_dependents(self, failed: Step, reason: str) -> None:
        while step := next((step for step in self._waiting if failed.job.name in step.after), None):
            self._waiting.remove(step)
            self._report.skipped(step, reason)
            self._skip_dependents(step, reason)

    def _stop_jobs(self) -> None:
        processes = [process for _, process in self._running]
        for process in processes:
            # Unlike SIGTERM, SIGINT makes pytest tear down its fixtures.
            process.send(signal.SIGINT)
        deadline = time.monotonic() + GRACE_SECONDS
        while processes and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
            processes = [process for process in processes if process.poll() is None]
        for process in processes:
            process.send(signal.SIGKILL)
        for step, _ in self._running:
            self._report.interrupted(step)
