# SPDX-License-Identifier: Apache-2.0
"""A host name whose first address answers no SYN."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness.manual.examples import forwarded
from harness.ports import free_ports

NAME, SILENT, SERVING = "service.test", "127.0.0.2", "127.0.0.3"


@contextlib.contextmanager
def silent_first(folder: Path, service_port: int) -> Iterator[tuple[int, list[str]]]:
    """Yields the port under which `NAME` leads to a service on loopback, and the prefix of a command that knows that name."""
    (port,) = free_ports(1)
    (folder / "hosts").write_text(f"{SILENT} {NAME}\n{SERVING} {NAME}\n")
    script = 'mount --bind "$0" /etc/hosts && exec "$@"'
    prefix = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, str(folder / "hosts")]
    found = subprocess.run([*prefix, "getent", "ahosts", NAME], capture_output=True, text=True, check=True).stdout
    assert found.startswith(SILENT) and SERVING in found
    # one connection fills a queue that nobody takes from, and the kernel then drops each SYN
    with (
        socket.create_server((SILENT, port), backlog=0),
        socket.create_connection((SILENT, port)),
        forwarded(port, service_port, SERVING),
    ):
        yield port, prefix
