# SPDX-License-Identifier: Apache-2.0
"""Drives `corqtt-bench backlog`, which publishes, receives and checks the messages."""

import contextlib
import json
import os
import subprocess
from typing import Any

from harness.broker import Broker

Figures = dict[str, Any]


def disk_bytes_per_second(directory: os.PathLike[str], write_bytes: int) -> float:
    """The disk's own rate for writes of that size, each followed by fdatasync."""
    command = [os.environ["CORQTT_BENCH"], "fsync", directory, f"--bytes={write_bytes}"]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(done.stderr)
    return json.loads(done.stdout)["per_s"] * write_bytes


class Generator:
    """One process, which remembers from step to step what was acknowledged and what has arrived."""

    def __init__(self, *flags: str) -> None:
        command = [os.environ["CORQTT_BENCH"], "backlog", *flags]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def step(self, name: str, brokers: Broker | list[Broker], *words: object) -> Figures:
        """Returns when the step is over. The generator ends a step that stalls."""
        addresses = ",".join(f"{each.host}:{each.port}" for each in (brokers if isinstance(brokers, list) else [brokers]))
        # if the generator has ended, its stderr says why
        with contextlib.suppress(BrokenPipeError):
            print(name, addresses, *words, file=self._process.stdin, flush=True)
        if line := self._process.stdout.readline():
            return json.loads(line)
        raise RuntimeError(self._process.stderr.read().strip() or f"the generator ended with {self._process.wait()}")

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()
