# SPDX-License-Identifier: Apache-2.0
"""What releases from 4c87aa7 on store beside their sessions: HTTP logins, MQTT users and their sessions, the bridge's buffer.

The fixture is one folder. The names and passwords here must not change.
"""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import yaml

from auth.nodes import USERS, Nodes
from cluster.sessions import admitted, attempt, leave, resumed
from compatibility.content import FOREVER
from harness import V5
from harness.broker import SpawnedBroker
from harness.cluster import Cluster, free_ports
from harness.login import PASSWORD, bearer, dashboard_command, first_login, log_in, try_login
from harness.redis import store_flags
from harness.transport import LOOPBACK
from harness.wire import persistent

ARCHIVE, CLUSTER_ARCHIVE = "services.tar.xz", "users-cluster.tar.xz"
ANN, BOB = ({"username": name, "password": b"secret"} for name in ("ann", "bob"))
KAFKA_TOPIC = "released"
BRIDGED = [b"first", b"\x00\xff", b"long " * 2000]
NOT_AUTHORIZED = 0x87


@contextlib.contextmanager
def running(folder: Path, kafka: str | None = None) -> Iterator[SpawnedBroker]:
    """A broker on these files. Without `kafka`, its records stay in the buffer."""
    options = {"brokers": [kafka or f"{LOOPBACK}:{free_ports(1)[0]}"], "topic": KAFKA_TOPIC, "required-acks": 1}
    bridge, users = folder.parent / "bridge.yml", folder / "users.yml"
    bridge.write_text(yaml.safe_dump({"kafka-options": options, "buffer": {"path": str(folder / "bridge")}}))
    conf = {"auth": {"way": 1, "datasource": "file", "conf-path": str(users)}, "bridge-way": 1, "bridge-path": str(bridge)}
    conf["dashboard"] = {"tokens-file": str(folder / "tokens")}
    broker = SpawnedBroker(conf=yaml.safe_dump(conf), arguments=store_flags("redb", folder / "store"), level="info")
    try:
        yield broker
    finally:
        broker.kill()


def prepare(folder: Path) -> str:
    """Makes the files that a broker starts with, and returns an admin's lasting token."""
    folder.mkdir()
    (folder / "users.yml").write_text("acl: {'#': 3}\n")
    return dashboard_command("token", folder / "tokens", "script", "--role=admin")


def write(folder: Path) -> None:
    token = prepare(folder)
    with running(folder) as broker:
        api = first_login(broker)
        for name in ("ann", "bob"):
            api.post(USERS, {"username": name, "password": "secret", "allow": True})
        device, _ = admitted(broker, V5, "device", **ANN, **persistent(V5, FOREVER))
        device.subscribe("plant/#", 1)
        leave(device)
        publisher, _ = admitted(broker, V5, "publisher", **BOB, clean=True, block=None)
        for payload in BRIDGED:
            assert publisher.publish("plant/a", payload, qos=1).reason == 0
    (folder / "token.json").write_text(json.dumps(token))


def verify(folder: Path) -> None:
    state = next(folder.rglob("state.json"))
    before = json.loads(state.read_text())
    with running(folder) as broker:
        assert try_login(broker, "admin", "another password").status == 401
        for api in (log_in(broker, "admin", PASSWORD), bearer(broker, json.loads((folder / "token.json").read_text()))):
            assert [user["username"] for user in api.get(USERS)] == ["ann", "bob"]
        assert attempt(broker, V5, "device", **BOB)[1].reason == NOT_AUTHORIZED
        device = resumed(broker, V5, "device", **ANN)
        assert [device.expect_message().payload for _ in BRIDGED] == BRIDGED
    # the signing key is in there: with another one, all logins would have ended
    assert json.loads(state.read_text()) == before


def write_cluster(folder: Path, kind: type[Cluster]) -> None:
    """Three users come through the API. One is then deleted in every file, and one gets a new password there."""
    folder.mkdir()
    with contextlib.closing(Nodes(folder, {"ann": "first"}, kind=kind)) as nodes:
        for name in ("kept", "deleted", "rotated"):
            nodes.api().post(USERS, {"username": name, "password": "by-api", "allow": True})
        for place in range(3):
            nodes.passwd(place, "deleted", "--delete")
            nodes.passwd(place, "rotated", password="by-hand")
            nodes.reload(place)


def verify_cluster(folder: Path) -> None:
    with contextlib.closing(Nodes(folder, {}, stored=True)) as nodes:
        nodes.await_all("deleted", "by-api", admit=False)
        nodes.join(nodes.file(0).read_text())
        logins = [("ann", "first"), ("kept", "by-api"), ("rotated", "by-hand"), ("rotated", "by-api"), ("deleted", "by-api")]
        for place in range(4):
            assert [nodes.admits(place, *login) for login in logins] == [True, True, True, False, False]
