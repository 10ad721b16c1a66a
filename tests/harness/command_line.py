# SPDX-License-Identifier: Apache-2.0
"""Runs the broker with exactly the command line of a test, in a folder of the test's."""

import contextlib
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from . import DEADLINE, Deadline, unique
from .broker import binary

# Listeners that cannot collide with another test's.
ANY_PORTS = ("--tcp=127.0.0.1:0", "--ws=off", "--http=127.0.0.1:0")


def environment(more: Mapping[str, str] | None) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("CORQTT_", "COMQTT_", "DATA"))}
    return {**inherited, **(more or {})}


def check(folder: Path, *arguments: str, env: Mapping[str, str] | None = None) -> tuple[int, str]:
    """The exit code and the report of `--check`."""
    command = [binary(), "--check", *arguments]
    done = subprocess.run(
        command, cwd=folder, env=environment(env), capture_output=True, text=True, timeout=DEADLINE * 2, check=False
    )
    return done.returncode, done.stdout + done.stderr


def until(fact: Callable[[], object], what: str) -> None:
    deadline = Deadline(what, DEADLINE * 2)
    while not fact():
        time.sleep(min(0.05, deadline.left()))


class Node:
    """A broker process whose console goes to a file."""

    def __init__(self, folder: Path, command: Sequence[str], env: Mapping[str, str] | None) -> None:
        self._console = folder / f"{unique('console')}.txt"
        with self._console.open("w") as out:
            self.process = subprocess.Popen(command, cwd=folder, env=environment(env), stdout=out, stderr=out)

    @property
    def log(self) -> str:
        return self._console.read_text()

    def await_line(self, *parts: str) -> str:
        """The first line that has all these parts."""

        def lines() -> list[str]:
            return [line for line in self.log.splitlines() if all(part in line for part in parts)]

        until(lambda: self.process.poll() is not None or lines(), f"a line with {parts}")
        assert lines(), f"the broker ended without a line with {parts}:\n{self.log}"
        return lines()[0]

    def wait(self) -> int:
        return self.process.wait(DEADLINE * 4)


@contextlib.contextmanager
def running(
    folder: Path, *arguments: str, env: Mapping[str, str] | None = None, prefix: Sequence[str] = (), program: Path | None = None
) -> Iterator[Node]:
    """`program` is another binary than the one under test."""
    own = {"CORQTT_SHARDS": "1", "CORQTT_RUNTIME": "epoll", "XDG_CONFIG_HOME": str(folder / ".config")}
    node = Node(folder, [*prefix, program or binary(), *arguments], {**own, **(env or {})})
    try:
        yield node
    finally:
        node.process.kill()
        node.process.wait()
