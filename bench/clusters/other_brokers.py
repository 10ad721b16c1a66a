# SPDX-License-Identifier: Apache-2.0
"""Three local nodes of RabbitMQ or NATS, which keep three copies and sync before they acknowledge."""

import abc
import contextlib
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import ClassVar, Self

from harness import DEADLINE, V5, V311, unique
from harness.broker import TARGET, Broker
from harness.faults.nodes import PLACES
from harness.ports import free_ports
from harness.sessions import asking
from harness.transport import LOOPBACK, Endpoint
from harness.waiting import await_fact
from harness.wire import properties

RABBITMQ_VERSION, NATS_VERSION = "4.2.5", "2.15.4"
RABBITMQ_HOME, NATS_HOME = TARGET / f"rivals/rabbitmq-{RABBITMQ_VERSION}", TARGET / f"rivals/nats-{NATS_VERSION}"
START_SECONDS = 180


class Node(Broker):
    """A process of another broker, which logs to a file."""

    def __init__(self, directory: Path, port: int) -> None:
        super().__init__(Endpoint("tcp", LOOPBACK, port))
        self.directory = directory
        directory.mkdir()

    def start(self, command: Sequence[str | Path], env: dict[str, str] | None = None) -> None:
        with (self.directory / "output").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def log_tail(self, count: int = 25) -> str:
        return "".join((self.directory / "output").read_text(errors="replace").splitlines(keepends=True)[-count:])


class OtherCluster(contextlib.ExitStack, abc.ABC):
    """Serves once `running` has returned. As in `harness.cluster.Cluster`, a *place* is the index of a node."""

    # the newest version of MQTT that the broker speaks
    version: ClassVar[int]

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.nodes = [Node(directory / str(place), port) for place, port in enumerate(free_ports(len(PLACES)))]

    @classmethod
    @contextlib.contextmanager
    def running(cls, directory: Path) -> Iterator[Self]:
        """`directory` is empty, and gets the nodes' data. The broker must be installed."""
        with cls(directory) as cluster:
            cluster.prepare()
            for node in cluster.nodes:
                cluster.callback(node.kill)
            try:
                cluster.heal()
                yield cluster
            except BaseException:
                print(*(node.log_tail() for node in cluster.nodes if node.process), sep="\n", file=sys.stderr)
                raise

    def inside(self, _place: int) -> contextlib.nullcontext[None]:
        return contextlib.nullcontext()

    def heal(self) -> None:
        """Starts the nodes that do not run, and returns once all serve."""
        for place, node in enumerate(self.nodes):
            if not node.is_running:
                self.start(place)
        for place in PLACES:
            await_fact(lambda place=place: self._serves(place), f"node {place} of {type(self).__name__} serves", START_SECONDS)

    def _serves(self, place: int) -> bool:
        node = self.nodes[place]
        assert node.is_running, f"node {place} has exited"
        with contextlib.suppress(ConnectionError):
            probe = asking(node, self.version, unique("probe"), clean=True, block=properties())
            with contextlib.closing(probe):
                connack = probe.receive(START_SECONDS)
            return connack is not None and connack.reason == 0 and self.has_joined(place)
        return False

    @staticmethod
    @abc.abstractmethod
    def install() -> None:
        """Installs the broker below the target folder, unless it is there."""

    @abc.abstractmethod
    def prepare(self) -> None:
        """Writes the nodes' settings, and starts what they need."""

    @abc.abstractmethod
    def start(self, place: int) -> None: ...

    @abc.abstractmethod
    def has_joined(self, place: int) -> bool:
        """Whether a node that answers CONNECT also knows the other two."""

    @abc.abstractmethod
    def leader(self) -> int:
        """The place of the node that leads the Raft group of the cluster's metadata."""


class RabbitMq(OtherCluster):
    """Each persistent session has a quorum queue, whose leader is at first on the client's node."""

    version = V5

    @staticmethod
    def install() -> None:
        if not (RABBITMQ_HOME / "bin/rabbitmq-server").exists():
            create = [tool("micromamba", "RabbitMQ"), "create", "--yes", "--quiet", "--prefix", RABBITMQ_HOME]
            subprocess.run([*create, "--channel", "conda-forge", f"rabbitmq-server={RABBITMQ_VERSION}"], check=True)

    def prepare(self) -> None:
        epmd_port, *self._peer_ports = free_ports(1 + len(PLACES))
        self._cookie = secrets.token_hex()
        self._env = os.environ | {
            "PATH": f"{RABBITMQ_HOME / 'bin'}:{os.environ['PATH']}",
            "HOME": str(self.directory),
            "ERL_EPMD_ADDRESS": LOOPBACK,
            "ERL_EPMD_PORT": str(epmd_port),
        }
        (self.directory / ".erlang.cookie").write_text(self._cookie)
        (self.directory / ".erlang.cookie").chmod(0o400)
        (self.directory / "plugins").write_text("[rabbitmq_mqtt].\n")
        # a node would otherwise start one that outlives it
        epmd = self.enter_context(subprocess.Popen([RABBITMQ_HOME / "bin/epmd"], env=self._env, stdin=subprocess.DEVNULL))
        self.callback(epmd.kill)
        names = [RABBITMQ_HOME / "bin/epmd", "-names"]
        await_fact(lambda: subprocess.run(names, env=self._env, capture_output=True, check=False).returncode == 0, "epmd listens")
        for node in self.nodes:
            settings = {
                "listeners.tcp": "none",
                "distribution.listener.interface": LOOPBACK,
                "log.console": "true",
                "log.file": "false",
                "mqtt.listeners.tcp.1": f"{LOOPBACK}:{node.port}",
                "mqtt.allow_anonymous": "true",
                "mqtt.durable_queue_type": "quorum",
                "mqtt.prefetch": 200,
                "cluster_formation.peer_discovery_backend": "classic_config",
                **{f"cluster_formation.classic_config.nodes.{place + 1}": f"r{place}@localhost" for place in PLACES},
            }
            (node.directory / "rabbitmq.conf").write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))

    def start(self, place: int) -> None:
        node = self.nodes[place]
        env = {
            "RABBITMQ_NODENAME": f"r{place}@localhost",
            "RABBITMQ_DIST_PORT": str(self._peer_ports[place]),
            "RABBITMQ_CONFIG_FILE": str(node.directory / "rabbitmq.conf"),
            "RABBITMQ_MNESIA_BASE": str(node.directory / "data"),
            "RABBITMQ_LOG_BASE": str(node.directory),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.directory / "plugins"),
            # the script becomes the server, so that signals reach it
            "RABBITMQ_ALLOW_INPUT": "1",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-noinput",
        }
        # the wrapper in bin changes the working directory
        node.start([RABBITMQ_HOME / "lib/rabbitmq/sbin/rabbitmq-server"], self._env | env)

    def has_joined(self, place: int) -> bool:
        return self._evaluate(place, "length(rabbit_nodes:list_serving())") == str(len(PLACES))

    def leader(self) -> int:
        def name() -> re.Match[str] | None:
            return re.search(r"r(\d)@localhost", self._evaluate(0, "ra_leaderboard:lookup_leader(rabbitmq_metadata)"))

        return int(await_fact(name, "Khepri has a leader")[1])

    def delete_sessions(self) -> None:
        self._evaluate(0, '[{ok, _} = rabbit_amqqueue:delete(Q, false, false, <<"guest">>) || Q <- rabbit_amqqueue:list()]')

    def _evaluate(self, place: int, expression: str) -> str:
        """Unlike rabbitmqctl, erl_call starts no virtual machine."""
        (erl_call,) = RABBITMQ_HOME.glob("lib/erlang/erts-*/bin/erl_call")
        command = [erl_call, "-address", f"{LOOPBACK}:{self._peer_ports[place]}", "-R", "-c", self._cookie, "-e"]
        done = subprocess.run(
            command, input=f"{expression}.\n", env=self._env, capture_output=True, text=True, timeout=START_SECONDS, check=False
        )
        value = re.fullmatch(r"\{ok, (.*)\}\s*", done.stdout, re.DOTALL)
        assert value, f"RabbitMQ did not evaluate {expression}: {done.stdout}{done.stderr}"
        return value[1]


class Nats(OtherCluster):
    """JetStream keeps the sessions in one stream and the messages in another, and chooses their leaders."""

    version = V311

    @staticmethod
    def install() -> None:
        if not (NATS_HOME / "nats-server").exists():
            command = [tool("go", "NATS"), "install", f"github.com/nats-io/nats-server/v2@v{NATS_VERSION}"]
            subprocess.run(command, env=os.environ | {"GOBIN": str(NATS_HOME)}, check=True)

    def prepare(self) -> None:
        routes = [f"{LOOPBACK}:{port}" for port in free_ports(len(PLACES))]
        for place, node in enumerate(self.nodes):
            client_port, http_port = free_ports(2)
            node.http = (LOOPBACK, http_port)
            settings = {
                "server_name": str(place),
                "listen": f"{LOOPBACK}:{client_port}",
                "http": f"{LOOPBACK}:{http_port}",
                "jetstream": {"store_dir": str(node.directory / "data"), "sync_interval": "always"},
                "cluster": {"name": "bench", "listen": routes[place], "routes": [f"nats://{route}" for route in routes]},
                "mqtt": {"listen": f"{LOOPBACK}:{node.port}", "stream_replicas": len(PLACES)},
            }
            (node.directory / "nats.conf").write_text(json.dumps(settings, indent=1))

    def start(self, place: int) -> None:
        self.nodes[place].start([NATS_HOME / "nats-server", "--config", "nats.conf"])

    def has_joined(self, place: int) -> bool:
        return self._metadata(place).get("cluster_size") == len(PLACES)

    def _serves(self, place: int) -> bool:
        # a CONNECT that comes before the first election waits out a timeout of 5 s
        with contextlib.suppress(OSError):
            return bool(self._metadata(place).get("leader")) and super()._serves(place)
        assert self.nodes[place].is_running, f"node {place} has exited"
        return False

    def leader(self) -> int:
        return int(await_fact(lambda: self._metadata(0).get("leader"), "JetStream has a leader"))

    def _metadata(self, place: int) -> dict[str, object]:
        host, port = self.nodes[place].http
        with urllib.request.urlopen(f"http://{host}:{port}/jsz", timeout=DEADLINE) as answer:
            return json.load(answer).get("meta_cluster", {})


def tool(name: str, broker: str) -> str:
    return shutil.which(name) or sys.exit(f"Cannot install {broker} without {name}. Install {name}, then run the benchmark again.")
