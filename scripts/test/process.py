# SPDX-License-Identifier: Apache-2.0
"""A running job. It has a process group of its own, so that nothing it starts outlives it."""

import contextlib
import os
import signal
import subprocess
import time
from dataclasses import dataclass

from job import Job, Load


@dataclass(frozen=True)
class Exit:
    """How a job ended. The CPU time includes the children that it waited for."""

    status: int
    seconds: float
    cpu_seconds: float


class Process:
    """Starts the job, with its output in the job's log."""

    def __init__(self, job: Job) -> None:
        niceness = 19 if job.load in (Load.COMPILER, Load.BACKGROUND) else 0
        self._started = time.monotonic()
        with job.log.open("w") as log:
            self._child = subprocess.Popen(
                # Through nice, a missing program is an ordinary failure with a message in the log.
                ["nice", "-n", str(niceness), *job.command],
                cwd=job.cwd,
                env={**os.environ, **job.env},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )

    def poll(self) -> Exit | None:
        """None while the job runs. Not to be called again after it has ended."""
        # WNOWAIT keeps the group's id reserved until the rest of the group is killed.
        if os.waitid(os.P_PID, self._child.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
            return None
        self.send(signal.SIGKILL)
        _, status, usage = os.wait4(self._child.pid, 0)
        self._child.returncode = os.waitstatus_to_exitcode(status)
        return Exit(self._child.returncode, time.monotonic() - self._started, usage.ru_utime + usage.ru_stime)

    def send(self, number: signal.Signals) -> None:
        # What sudo started belongs to root.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._child.pid, number)
