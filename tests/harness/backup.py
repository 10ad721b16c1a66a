# SPDX-License-Identifier: Apache-2.0
"""The commands `backup` and `restore`, and a backup's download."""

import contextlib
import functools
import http.client
import json
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from . import LARGE_DEADLINE, Deadline
from .broker import Broker, binary
from .login import bearer, dashboard_command

ROUTE = "/api/v1/backup"
# The sizes of the magic with the version, and of a frame's header and trailer.
PREAMBLE, HEADER, TRAILER = 15, 10, 4


def corqtt(*words: object, stdin: bytes = b"", status: int = 0) -> bytes:
    """Runs a command that must end with `status`. Returns its standard output, or after a failure its standard error."""
    done = subprocess.run([binary(), *map(str, words)], input=stdin, capture_output=True, timeout=LARGE_DEADLINE, check=False)
    assert done.returncode == status, done.stderr.decode()
    return done.stderr if status else done.stdout


def url(broker: Broker, scheme: str = "http") -> str:
    host, port = broker.http
    return f"--url={scheme}://{host}:{port}"


class Operator:
    """Has an admin's token for the brokers whose settings include `settings`."""

    def __init__(self, directory: Path) -> None:
        self.token = dashboard_command("token", directory / "tokens", "backup", "--role=admin")
        self.token_file = directory / "token"
        self.token_file.write_text(f"{self.token}\n")
        self.settings = {"dashboard": {"tokens-file": str(directory / "tokens")}}

    def back_up(self, broker: Broker, file: Path | str = "-", *flags: str, status: int = 0) -> bytes:
        return corqtt("backup", file, *flags, url(broker), "--token-file", self.token_file, status=status)

    @contextlib.contextmanager
    def download(self, broker: Broker) -> Iterator[http.client.HTTPResponse]:
        """A backup whose snapshots are taken, and whose body is still unread."""
        api, deadline = bearer(broker, self.token), Deadline("a backup")
        while True:
            with contextlib.closing(api.connect()) as connection:
                connection.request("GET", ROUTE, headers=api.headers)
                with connection.getresponse() as response:
                    if response.status == 200:
                        yield response
                        return
                    # on a loaded machine a node may be without a lease for a moment
                    deadline.what = f"a backup instead of {response.read()!r}"
                    assert response.status == 503, deadline.what
            deadline.pause()


def frames(backup: bytes) -> Iterator[bytes]:
    at = PREAMBLE
    while at < len(backup):
        end = at + HEADER + struct.unpack_from("<I", backup, at + 2)[0] + TRAILER
        yield backup[at:end]
        at = end


def has_moving_session(backup: bytes) -> bool:
    return any(store["stale"] for store in json.loads(next(frames(backup))[HEADER:-TRAILER])["stores"])


@functools.cache
def operator():
    """One admin for all brokers of this process."""
    directory = tempfile.TemporaryDirectory(prefix="corqtt-test-")
    made = Operator(Path(directory.name))
    made.directory = directory
    return made
