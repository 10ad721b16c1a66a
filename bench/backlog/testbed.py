# SPDX-License-Identifier: Apache-2.0
"""The brokers, store and generators of one scenario, in a scratch directory that is removed afterwards."""

import argparse
import contextlib
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from harness import V5, Deadline
from harness.broker import DEFAULT_SHARDS, TARGET, SpawnedBroker, binary
from harness.cluster import Cluster, is_ready, running
from harness.servers.redis import Redis, store_flags
from harness.wire import opened

from .generator import Generator
from .memory import Sampler
from .table import Table

MEMORY_MAX_MIB = 256
# More than any scenario queues.
AMPLE_BYTES = "1024GiB"
READY_POLL_SECONDS = 0.001
LOG_LINES = 25

Limits = dict[str, int | str]


def check_settings(settings: dict[str, Any]) -> str:
    """What `--check` prints for these settings."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "broker.yml").write_text(yaml.safe_dump(settings))
        command = [binary(), "--check", "--conf=broker.yml"]
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def default_store() -> str:
    printed = check_settings({})
    if found := re.search(r"^ *store: (fjall|redb)\b", printed, re.MULTILINE):
        return found[1]
    sys.exit(f"cannot find the default store in the output of --check; name one with --storage-way\n{printed}")


def limits() -> Limits:
    """`mqtt.limits`, without the key that older brokers refuse."""
    wanted: Limits = {"memory-max": f"{MEMORY_MAX_MIB}MiB", "queue-messages": 0, "queue-bytes": AMPLE_BYTES, "queued-bytes": 0}
    if "unknown key mqtt.limits.queued-bytes" in check_settings({"mqtt": {"limits": wanted}}):
        del wanted["queued-bytes"]
    return wanted


class Testbed(contextlib.ExitStack):
    def __init__(self, asked: argparse.Namespace, limits: Limits, table: Table) -> None:
        super().__init__()
        self.asked, self.table = asked, table
        self._mqtt: dict[str, Any] = {"limits": limits}
        self._process_settings = {
            "shards": asked.shards or (DEFAULT_SHARDS if asked.cpus else 1),
            "env": {"CORQTT_CPUS": asked.cpus} if asked.cpus else {},
        }
        # on the disk of the tree, because the directory for temporary files may be in memory
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="corqtt-backlog-", dir=TARGET)))
        self._redis = None
        if asked.storage_way == "redis":
            self._redis = Redis(options=("--dir", str(self.directory)))
            self.callback(self._redis.close)

    def set_strategy(self, strategy: str) -> None:
        """That of the shared groups, for the brokers that start from now on."""
        self._mqtt["shared"] = {"strategy": strategy}

    def generator(self, *flags: str, sessions: int, messages: float, payload_bytes: int) -> Generator:
        """`messages` is the number at full scale."""
        sizes = (f"--sessions={sessions}", f"--messages={max(round(messages * self.asked.scale), 1)}", f"--payload={payload_bytes}")
        generator = Generator(*sizes, f"--stall={self.asked.stall}", *flags)
        self.callback(generator.close)
        return generator

    def broker(self, store_name: str = "store", program: Path | None = None) -> SpawnedBroker:
        """Starts a single node on a store of the scenario, and returns once it is ready and a client has had CONNACK."""
        store = store_flags(self.asked.storage_way, self.directory / store_name, self._redis)
        conf = yaml.safe_dump({"mqtt": self._mqtt})
        broker = SpawnedBroker(conf=conf, arguments=store, level="info", program=program, **self._process_settings)

        def end(error_type: type[BaseException] | None, *_: object) -> None:
            # a broker that the scenario has killed has no part in the error
            if error_type and broker.directory.exists():
                print(f"the broker's exit status: {broker.process.poll()}\n{broker.log_tail(LOG_LINES)}", file=sys.stderr)
            broker.kill()

        self.push(end)
        deadline = Deadline("/readyz answers 200")
        while not is_ready(broker):
            time.sleep(min(deadline.left(), READY_POLL_SECONDS))
        opened(broker, V5)[0].close()
        return broker

    def cluster(self, replicas: int = 1) -> Cluster:
        """Starts three nodes. Without copies, an outbox waits for its node and not for an adopter."""
        settings = {"mqtt": self._mqtt, "cluster": {"outbox-bytes": AMPLE_BYTES, "replicas": replicas}, **self._process_settings}
        cluster = self.enter_context(running(self.directory, store=self.asked.storage_way, redis=self._redis, **settings))
        cluster.await_ready()
        return cluster

    def store_bytes(self) -> int:
        """The allocated blocks of a single node's store; with Redis, the memory that it uses."""
        if self._redis:
            return int(re.search(rb"^used_memory:(\d+)", self._redis.command("INFO", "memory"), re.MULTILINE)[1])
        total = 0
        for path in (self.directory / "store").rglob("*"):
            # a compaction may remove the file
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
        return total

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Reports the brokers' peak memory in the block, even if the block fails."""
        sampler = Sampler()
        try:
            yield
        finally:
            peak_mib = sampler.stop()
            figure = f"{peak_mib:,.0f} MiB" if peak_mib else "no sample"
            self.table.goal(f"Peak RssAnon, {name}", figure, f"at most {MEMORY_MAX_MIB} MiB", 0 < peak_mib <= MEMORY_MAX_MIB)
