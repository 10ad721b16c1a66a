# SPDX-License-Identifier: Apache-2.0
"""A scratch copy of the project in which shell commands run on a private network, so fixed ports are free."""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness import DEADLINE, Deadline
from harness.broker import ROOT, binary

# Stands in for cargo, because a release build takes minutes. It accepts only the calls that the README and its scripts
# make, and supplies the binary under test as their result.
CARGO = """#!/bin/sh
set -e
built() {{ mkdir -p target/release && ln -sf {binary} target/release/corqtt; }}
case "$*" in
  "run --release") built && exec target/release/corqtt ;;
  "build --release" | "build --release --package corqtt") built ;;
  *) echo "tests/docs/checkout.py has no stand-in for: cargo $*" >&2 && exit 1 ;;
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


class Checkout:
    """Commands see none of the test's CORQTT_* variables. At most one server runs at a time."""

    def __init__(self, directory: Path, network: list[str]) -> None:
        self._directory = directory
        self._network = network
        self._server: subprocess.Popen[bytes] | None = None
        self._log = directory / "server.log"
        for folder in ("configs", "scripts"):
            shutil.copytree(ROOT / folder, directory / folder)
        cargo = directory / "bin/cargo"
        cargo.parent.mkdir()
        cargo.write_text(CARGO.format(binary=shlex.quote(os.path.abspath(binary()))))
        cargo.chmod(0o755)
        self._env = {"PATH": f"{cargo.parent}:{PATH}", "HOME": str(directory)}

    def run(self, script: str) -> str:
        """Runs commands that must succeed, and returns their standard output."""
        status, output, errors = self._finish(script)
        assert status == 0, f"exit status {status} of:\n{script}\n{output}{errors}\n{self._server_log()}"
        return output

    def serve(self, script: str, http_ports: tuple[int, ...]) -> None:
        """Replaces the running server, and waits until /readyz answers 200 on each port."""
        self.interrupt()
        with self._log.open("w") as log:
            self._server = self._start(script, stdout=log, stderr=log)
        deadline = Deadline(f"{script.strip()} is ready", DEADLINE * len(http_ports))
        for port in http_ports:
            while self._finish(f"curl -sf 127.0.0.1:{port}/readyz")[0] != 0:
                assert self._server.poll() is None, f"it ended early:\n{script}\n{self._server_log()}"
                deadline.pause()

    def interrupt(self) -> None:
        """Presses Ctrl-C in the server's terminal, and waits until the server has ended."""
        if self._server is None:
            return
        server, self._server = self._server, None
        try:
            signal_group(server, signal.SIGINT)
            # longer than the default drain-timeout
            server.wait(30 + DEADLINE)
        finally:
            signal_group(server, signal.SIGKILL)

    def _finish(self, script: str) -> tuple[int, str, str]:
        with self._start(script, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as shell:
            try:
                output, errors = shell.communicate(timeout=DEADLINE * 2)
            finally:
                signal_group(shell, signal.SIGKILL)
        return shell.returncode, output.decode(), errors.decode()

    def _start(self, script: str, **streams: object) -> subprocess.Popen[bytes]:
        # a background job inherits SIGINT as ignored, and bash could not trap it then
        shell = ["env", "--default-signal=INT", "bash", "-e", "-o", "pipefail", "-c", script]
        return subprocess.Popen(
            [*self._network, *shell],
            cwd=self._directory,
            env=self._env,
            stdin=subprocess.DEVNULL,
            start_new_session=True,
            **streams,
        )

    def _server_log(self) -> str:
        return self._log.read_text(errors="replace") if self._log.exists() else ""


def signal_group(leader: subprocess.Popen[bytes], number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(leader.pid, number)
