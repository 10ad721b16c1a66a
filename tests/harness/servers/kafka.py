# SPDX-License-Identifier: Apache-2.0
"""A real Kafka in one JVM on loopback, read back with kcat. `scripts/test/install.sh kafka VERSION` fetches its jars."""

import json
import os
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from harness import DEADLINE, Deadline
from harness.broker import ROOT, TARGET
from harness.certificates import authority
from harness.ports import free_ports
from harness.transport import LOOPBACK

VERSION = os.environ.get("CORQTT_TEST_KAFKA") or (ROOT / "tests/services/kafka/versions").read_text().split()[0]
JARS = TARGET / "test-kafka" / VERSION
CLUSTER_ID = "Y29ycXR0LXRlc3RzLWthZg"
USERNAME, PASSWORD = "bridge", "a-secret"
# A JVM starts slowly on a busy machine.
START_SECONDS = DEADLINE * 4
# Of a topic that is created automatically.
PARTITIONS = 4

PROTOCOLS = {"PLAINTEXT": "PLAINTEXT", "MTLS": "SSL", "SASL": "SASL_SSL", "PROXIED": "PLAINTEXT", "CONTROLLER": "PLAINTEXT"}
SECURITY = "org.apache.kafka.common.security"
SETTINGS = {
    "controller.listener.names": "CONTROLLER",
    "inter.broker.listener.name": "PLAINTEXT",
    "num.partitions": PARTITIONS,
    "broker.session.timeout.ms": 60_000,
    "broker.heartbeat.interval.ms": 250,
    "log.cleaner.enable": "false",
    "log.index.size.max.bytes": 1 << 20,
    # The records of a fixture have the time at which it was made.
    "log.retention.ms": -1,
    "log.message.timestamp.after.max.ms": (1 << 63) - 1,
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "super.users": "User:ANONYMOUS",
    "ssl.keystore.type": "PEM",
    "ssl.truststore.type": "PEM",
    "listener.name.mtls.ssl.client.auth": "required",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    "listener.name.sasl.plain.sasl.jaas.config": f'{SECURITY}.plain.PlainLoginModule required user_{USERNAME}="{PASSWORD}";',
    "listener.name.sasl.scram-sha-256.sasl.jaas.config": f"{SECURITY}.scram.ScramLoginModule required;",
    "listener.name.sasl.scram-sha-512.sasl.jaas.config": f"{SECURITY}.scram.ScramLoginModule required;",
}


@dataclass(frozen=True)
class Record:
    partition: int
    timestamp_ms: int
    key: bytes
    value: bytes
    headers: dict[str, str]

    @property
    def json(self):
        return json.loads(self.value)


class Kafka:
    """Up when the constructor returns. Its data outlives `kill`, and `start` reads them again.

    `settings` are added to its properties. With `joins`, it is a second broker of that Kafka. The listener PROXIED
    advertises `proxy_host` and `proxy_port`, where a test may run a proxy.
    """

    def __init__(self, settings=None, joins=None, proxy_host=LOOPBACK):
        assert JARS.is_dir(), f"{JARS} is missing; run scripts/test/install.sh kafka {VERSION}"
        self._directory = tempfile.TemporaryDirectory(prefix="corqtt-kafka-")
        self.directory = Path(self._directory.name)
        self.proxy_port, *ports = free_ports(len(PROTOCOLS) + 1)
        self.ports = dict(zip(PROTOCOLS, ports, strict=True))
        self.node_id = 2 if joins else 1
        self.process = self._admin = None
        self._properties = self.directory / "server.properties"
        self._log = self.directory / "output.log"
        try:
            self._format({**SETTINGS, **self._own_settings(joins, proxy_host), **(settings or {})})
            self.start()
        except BaseException:
            self.close()
            raise

    def _own_settings(self, joins, proxy_host):
        key_store = self.directory / "server.pem"
        key_store.write_bytes(b"".join(Path(authority().file(f"server.{kind}")).read_bytes() for kind in ("key", "pem")))
        listeners = {name: f"{name}://{self.address(name)}" for name in PROTOCOLS}
        for_clients = [address for name, address in listeners.items() if name != "CONTROLLER"]
        advertised = [each.replace(self.address("PROXIED"), f"{proxy_host}:{self.proxy_port}") for each in for_clients]
        return {
            "node.id": self.node_id,
            "process.roles": "broker" if joins else "broker,controller",
            "controller.quorum.voters": f"1@{(joins or self).address('CONTROLLER')}",
            "listeners": ",".join(for_clients if joins else listeners.values()),
            "advertised.listeners": ",".join(advertised),
            "listener.security.protocol.map": ",".join(f"{name}:{protocol}" for name, protocol in PROTOCOLS.items()),
            "log.dirs": self.directory / "data",
            "ssl.keystore.location": key_store,
            "ssl.truststore.location": authority().ca,
        }

    def _format(self, settings):
        self._properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        users = [f"--add-scram=SCRAM-SHA-{bits}=[name={USERNAME},password={PASSWORD}]" for bits in (256, 512)]
        command = java("kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", self._properties, *users)
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=START_SECONDS)
        assert done.returncode == 0, f"Kafka's storage cannot be formatted:\n{done.stdout}{done.stderr}"

    def address(self, listener="PLAINTEXT"):
        return f"{LOOPBACK}:{self.ports[listener]}"

    def start(self):
        with self._log.open("w") as log:
            self.process = subprocess.Popen(java("kafka.Kafka", self._properties), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        deadline = Deadline("Kafka has started", START_SECONDS)
        while "Kafka Server started" not in (text := self._log.read_text()):
            assert self.process.poll() is None, f"Kafka exited at start:\n{text[-4000:]}"
            deadline.pause()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def close(self):
        if self.process and self.process.poll() is not None:
            print(f"Kafka had exited with {self.process.returncode}:\n{self._log.read_text()[-4000:]}")
        for process in filter(None, (self._admin, self.process)):
            with process:
                process.kill()
        self._directory.cleanup()

    def admin(self, *words):
        """Runs a command of KafkaAdmin.java."""
        if self._admin is None:
            command = java("-Dorg.slf4j.simpleLogger.defaultLogLevel=error", Path(__file__).with_name("KafkaAdmin.java"))
            self._admin = subprocess.Popen([*command, self.address()], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        print(*words, file=self._admin.stdin, flush=True)
        assert self._admin.stdout.readline() == "ok\n", f"Kafka's admin client failed at {words}"

    def create(self, topic, partitions=1, settings=None):
        self.admin("create", topic, partitions, *(word for pair in (settings or {}).items() for word in pair))
        self.await_leaders(topic, [None] * partitions)
        # a leader is listed before it serves
        assert self.read(topic) == []

    def await_leaders(self, topic, brokers):
        """Returns once the topic's partitions have these leaders; None stands for any."""
        deadline = Deadline(f"{topic} has the leaders {brokers}")
        while True:
            listed = json.loads(self._kcat("-L", "-J"))["topics"]
            leaders = [each["leader"] for one in listed if one["topic"] == topic for each in one["partitions"]]
            if len(leaders) == len(brokers) and all(a > 0 and b in (None, a) for a, b in zip(leaders, brokers, strict=True)):
                return
            deadline.pause()

    def await_in_sync(self, topic, count):
        """Returns once the topic's first partition has so many in-sync replicas."""
        deadline = Deadline(f"{topic} has {count} in-sync replicas")
        while len(json.loads(self._kcat("-L", "-J", "-t", topic))["topics"][0]["partitions"][0]["isrs"]) != count:
            deadline.pause()

    def read(self, topic):
        """Every record that the topic has now; those of one partition are in their order."""
        output = self._kcat("-C", "-t", topic, "-e", "-q", "-X", "fetch.wait.max.ms=10", "-f", r"%p %T %K %S %h\n%k%s")
        records, at = [], 0
        while at < len(output):
            start = output.index(b"\n", at) + 1
            *numbers, headers = output[at : start - 1].decode().split(" ", 4)
            partition, timestamp_ms, key_bytes, value_bytes = map(int, numbers)
            middle, at = start + key_bytes, start + key_bytes + value_bytes
            pairs = dict(pair.split("=", 1) for pair in headers.split(",") if pair)
            records.append(Record(partition, timestamp_ms, output[start:middle], output[middle:at], pairs))
        return records

    def codecs(self, topic):
        """The compression codec of the first batch of each partition that has one, from Kafka's own files."""
        segments = [path.read_bytes() for path in (self.directory / "data").glob(f"{topic}-*/*.log")]
        attributes_low_byte = 22
        return {segment[attributes_low_byte] & 7 for segment in segments if segment}

    def _kcat(self, *arguments):
        done = subprocess.run(["kcat", "-b", self.address(), *arguments], check=False, capture_output=True, timeout=DEADLINE * 2)
        assert done.returncode == 0, f"kcat failed: {done.stderr.decode()}"
        return done.stdout


def java(*arguments):
    return ["java", "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{JARS}/*", *map(str, arguments)]
