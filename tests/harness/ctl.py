# SPDX-License-Identifier: Apache-2.0
"""`corqtt ctl`, with a home of its own."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from . import LARGE_DEADLINE
from .backup import url
from .broker import binary


class Ctl:
    """`flags` come before each command."""

    def __init__(self, home: Path, *flags: object) -> None:
        self.command = [binary(), "ctl", *map(str, flags)]
        self.env = {"PATH": os.environ["PATH"], "HOME": str(home)}

    def run(self, *words: object, stdin: str = "", status: int | None = 0) -> subprocess.CompletedProcess[str]:
        """Runs a command that must end with `status`, unless that is None."""
        command = [*self.command, *map(str, words)]
        done = subprocess.run(
            command, input=stdin, env=self.env, capture_output=True, text=True, timeout=LARGE_DEADLINE, check=False
        )
        assert status in (None, done.returncode), f"exit status {done.returncode}:\n{done.stdout}{done.stderr}"
        return done

    def json(self, *words: object, status: int | None = 0) -> Any:
        return json.loads(self.run("--json", *words, status=status).stdout)

    def table(self, *words: object, status: int = 0) -> list[list[str]]:
        """The cells of each line."""
        lines = self.run(*words, status=status).stdout.splitlines()
        return [[cell.strip() for cell in line.split("  ") if cell.strip()] for line in lines]


def ctl(cluster, place, *words, status):
    """The output of `corqtt ctl` at a node."""
    with cluster.inside(place):
        return Ctl(cluster.directory, url(cluster.nodes[place])).run(*words, status=status).stdout
