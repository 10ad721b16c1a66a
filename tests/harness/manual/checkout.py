# SPDX-License-Identifier: Apache-2.0
"""A scratch copy of the project in which shell commands run on a private network, so fixed ports are free."""

import contextlib
import json
import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import DEADLINE, Deadline
from harness.broker import ROOT, binary
from harness.manual.examples import Terminal
from harness.manual.pages import Block
from harness.namespaces import entered

# Stands in for cargo, because a release build takes minutes. It accepts only the calls that the README and its scripts
# make, and supplies the binary under test as their result.
CARGO = """#!/bin/sh
set -e
built() {{ mkdir -p target/release && ln -sf {binary} target/release/corqtt; }}
case "$*" in
  "run --release") built && exec target/release/corqtt ;;
  "build --release" | "build --release --package corqtt") built ;;
  *) echo "tests/harness/manual/checkout.py has no stand-in for: cargo $*" >&2 && exit 1 ;;
esac
"""
PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"


class NoPrivateNetworkError(Exception):
    """This machine does not permit user and network namespaces."""


@contextlib.contextmanager
def private_network() -> Iterator[list[str]]:
    """Yields the command prefix that enters a new network with nothing but loopback."""
    # cat holds the namespace until its input is closed
    command = ["unshare", "--user", "--map-root-user", "--net", "sh", "-c", "ip link set lo up && echo up && exec cat"]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env={"PATH": PATH}
    ) as holder:
        if (said := holder.stdout.readline().strip()) != "up":
            raise NoPrivateNetworkError(said)
        yield ["nsenter", f"--target={holder.pid}", "--user", "--net", "--preserve-credentials"]


class Checkout(Terminal):
    """Commands find `corqtt` on their PATH, and see none of the test's CORQTT_* variables."""

    def __init__(self, directory: Path, network: list[str]) -> None:
        self.directory = directory
        self.broker: Terminal | None = None
        for folder in ("configs", "scripts"):
            shutil.copytree(ROOT / folder, directory / folder)
        (programs := directory / "bin").mkdir()
        (programs / "corqtt").symlink_to(os.path.abspath(binary()))
        (programs / "cargo").write_text(CARGO.format(binary=shlex.quote(os.path.abspath(binary()))))
        (programs / "cargo").chmod(0o755)
        super().__init__(network, directory, {"PATH": f"{programs}:{PATH}", "HOME": str(directory)})

    def serve(self, block: Block | str = "corqtt", urls: tuple[str, ...] = ("http://127.0.0.1:8080",)) -> None:
        """Stops the running broker with Ctrl-C, and starts the block in another terminal, which becomes `broker`. Returns once
        it has printed what the page shows, and /readyz answers 200 at each URL."""
        if self.broker:
            self.broker.interrupt()
        self.broker = self.start(block)
        deadline = Deadline("the broker is ready", DEADLINE * len(urls))
        for url in urls:
            while not self.succeeds(f"curl -skf {url}/readyz"):
                assert self.broker.is_busy(), f"the broker has ended:\n{self.broker.printed()}"
                deadline.pause()
        self.broker.expect()

    def await_subscription(self, topic_filter: str) -> None:
        ask = 'curl -sf -H "Authorization: Bearer $(cat ~/.config/corqtt/local/127.0.0.1:8080)"'
        self.wait_until(f"{ask} 127.0.0.1:8080/api/v1/mqtt/subscriptions | grep -F {shlex.quote(json.dumps(topic_filter))}")

    def inside(self) -> contextlib.AbstractContextManager[None]:
        """This thread is in the private network. What it opens or starts meanwhile stays there."""
        if os.geteuid():
            pytest.skip("entering a network namespace needs root")
        return entered(f"/proc/{self.run('echo $$').strip()}/ns/net")
