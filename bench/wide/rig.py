# SPDX-License-Identifier: Apache-2.0
"""Starts the brokers and clients of one run of a scenario, and ends them afterwards."""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import yaml

from harness import V311, Deadline
from harness.backup import Operator, url
from harness.broker import DEFAULT_SHARDS, Broker, SpawnedBroker, cpu_ns
from harness.cluster import Cluster
from harness.http import Api
from harness.login import bearer
from harness.ports import free_ports
from harness.transport import LOOPBACK, Endpoint
from harness.wire import Wire, opened

# mosquitto's default of 1,000 queued messages would drop most of a backlog, which costs nothing.
MOSQUITTO_SETTINGS = (
    "allow_anonymous true\npersistence true\nset_tcp_nodelay true\nmax_queued_messages 0\nlog_dest none\nuser root\n"
)


class Rig(contextlib.ExitStack):
    """`program` is the corqtt under test, or None for mosquitto."""

    def __init__(self, program: str | None) -> None:
        super().__init__()
        self.program = program
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="corqtt-wide-")))
        (logins := self.folder / "operator").mkdir()
        self.operator = Operator(logins)

    @property
    def is_mosquitto(self) -> bool:
        return self.program is None

    def broker(
        self, settings: dict[str, Any] | None = None, mosquitto_settings: str = "", listener: dict[str, Any] | None = None
    ) -> Broker:
        """A single broker with default settings beside these. Its store is in `folder`, so a second call is a restart."""
        if self.is_mosquitto:
            return self._mosquitto(mosquitto_settings)
        conf = yaml.safe_dump({"storage-path": str(self.folder / "store"), **self.operator.settings, **(settings or {})})
        listeners = [("tcp", {"address": f"{LOOPBACK}:0", **(listener or {})})]
        broker = SpawnedBroker(conf=conf, listeners=listeners, shards=DEFAULT_SHARDS, level="info", program=self.program)
        self.callback(broker.kill)
        return broker

    def _mosquitto(self, settings: str) -> Broker:
        (port,) = free_ports(1)
        conf = self.folder / "mosquitto.conf"
        conf.write_text(f"listener {port} {LOOPBACK}\npersistence_location {self.folder}/\n{MOSQUITTO_SETTINGS}{settings}")
        broker = Broker(Endpoint("tcp", LOOPBACK, port))
        command = [shutil.which("mosquitto") or "/usr/sbin/mosquitto", "-c", conf]
        broker.process = self.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
        self.callback(broker.process.kill)
        deadline = Deadline("mosquitto listens")
        while True:
            with contextlib.suppress(ConnectionRefusedError), broker.endpoint.open():
                return broker
            deadline.pause()

    def three_nodes(self, settings: Callable[[int], dict[str, Any]] = lambda _: {}) -> list[SpawnedBroker]:
        """A cluster whose stores have their copies. Each node has default settings beside `settings(place)`."""
        options = {"shards": DEFAULT_SHARDS, "level": "info", "program": self.program}
        cluster = Cluster(0, places=3, directory=self.folder, store="fjall", at_once=True, **options)
        self.callback(cluster.kill)
        for place in range(3):
            cluster.nodes.append(cluster.spawn(place, more=self.operator.settings | settings(place)))
        cluster.await_ready()
        cluster.await_votes()
        return cluster.nodes

    def client(self, broker: Broker, client_id: str | None = None, version: int = V311, **settings: object) -> Wire:
        return self.enter_context(contextlib.closing(opened(broker, version, client_id, keep_alive=0, **settings)[0]))

    def command(self, *words: object, stdin: str = "") -> str:
        """Runs a command of the corqtt under test, which must succeed."""
        command = [str(word) for word in (self.program, *words)]
        done = subprocess.run(command, input=stdin, env={"HOME": str(self.folder)}, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def ctl(self, broker: Broker, *words: object, stdin: str = "") -> str:
        return self.command("ctl", url(broker), "--token-file", self.operator.token_file, *words, stdin=stdin)

    def api(self, broker: Broker) -> Api:
        return bearer(broker, self.operator.token)


def cpu_seconds(brokers: Sequence[Broker], job: Callable[[], object]) -> float:
    """The CPU time that the brokers take together while `job` runs."""
    before = sum(cpu_ns(broker.process.pid) for broker in brokers)
    job()
    return (sum(cpu_ns(broker.process.pid) for broker in brokers) - before) / 1e9
