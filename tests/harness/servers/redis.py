# SPDX-License-Identifier: Apache-2.0
"""A real redis of its own, on a free port, that syncs each write."""

import shutil
import signal
import socket
import subprocess
import tempfile

from harness import DEADLINE, Deadline
from harness.ports import free_ports
from harness.transport import LOOPBACK


def store_flags(way, path, redis=None, name="c01"):
    """The flags of a broker with that store; `redis` is there for the way of that name."""
    if redis is None:
        return (f"--storage-way={way}", f"--storage-path={path}")
    return (f"--storage-way={way}", f"--redis={redis.address}", f"--node-name={name}")


class Redis:
    """Up when the constructor returns. Its data outlives `kill`, and `start` reads them again. It asks for no password:
    another `host` than loopback is for `harness.namespaces`. `options` are more words for redis-server."""

    def __init__(self, host=LOOPBACK, options=()):
        self.options = options
        if shutil.which("redis-server") is None:
            raise RuntimeError("redis-server is not installed; the Debian package is redis-server")
        self._directory = tempfile.TemporaryDirectory(prefix="corqtt-redis-")
        self.host, self.process = host, None
        (self.port,) = free_ports(1)
        self.start()

    @property
    def address(self):
        return f"{self.host}:{self.port}"

    def arguments(self):
        return [
            "redis-server",
            *("--bind", self.host, "--protected-mode", "no", "--port", str(self.port), "--dir", self._directory.name),
            *("--appendonly", "yes", "--appendfsync", "always", "--save", "", "--daemonize", "no"),
            *self.options,
        ]

    def start(self):
        self.process = subprocess.Popen(
            self.arguments(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        deadline = Deadline(f"redis on {self.address}", DEADLINE)
        while True:
            if self.process.poll() is not None:
                raise ChildProcessError(f"redis-server ended with {self.process.returncode}")
            try:
                if self.command("PING") == b"+PONG\r\n":
                    return
            except OSError:
                deadline.pause()

    def command(self, *words):
        """The first bytes of the answer."""
        sent = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in (each.encode() for each in words))
        with socket.create_connection((self.host, self.port), DEADLINE) as link:
            link.sendall(b"*%d\r\n%s" % (len(words), sent))
            return link.recv(1 << 16)

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def close(self):
        self.kill()
        self._directory.cleanup()
