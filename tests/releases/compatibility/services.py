# SPDX-License-Identifier: Apache-2.0
"""What releases from 4c87aa7 on store beside their sessions: HTTP logins, MQTT users and their sessions, the bridge's buffer.

Each fixture is one folder. The names and passwords here must not change.
"""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness import V5
from harness.auth.nodes import USERS, Nodes
from harness.auth.sources import passwd
from harness.broker import SpawnedBroker
from harness.cluster import Cluster
from harness.login import PASSWORD, bearer, dashboard_command, first_login, log_in, try_login
from harness.ports import free_ports
from harness.releases.archives import BEFORE_0_3, BEFORE_0_4, unpack
from harness.servers.redis import store_flags
from harness.sessions import admitted, attempt, leave, resumed
from harness.transport import LOOPBACK
from harness.wire import persistent, will_of
from releases.compatibility.content import FOREVER

ARCHIVE, CLUSTER_ARCHIVE = "services.tar.xz", "users-cluster.tar.xz"
# The same as `ARCHIVE` with `sequence: true`, which moves the buffer to format 2.
SEQUENCE_ARCHIVE = "services-sequence.tar.xz"
ANN, BOB = ({"username": name, "password": b"secret"} for name in ("ann", "bob"))
BRIDGED = [b"first", b"\x00\xff", b"long " * 2000]
NOT_AUTHORIZED = 0x87
# A users file from before the edits, in the folder of the three nodes.
OLD_COPY = "users-old.yml"


@contextlib.contextmanager
def running(
    folder: Path, kafka: str | None = None, topic: str = "released", *, sequence: bool = False, **blocks: object
) -> Iterator[SpawnedBroker]:
    """A broker on these files. Without `kafka`, its records stay in the buffer. `blocks` are further settings."""
    options = {"brokers": [kafka or f"{LOOPBACK}:{free_ports(1)[0]}"], "topic": topic, "required-acks": 1}
    bridge, users = folder.parent / "bridge.yml", folder / "users.yml"
    bridge.write_text(yaml.safe_dump({"kafka-options": options, "buffer": {"path": str(folder / "bridge")}, "sequence": sequence}))
    conf = {"auth": {"way": 1, "datasource": "file", "conf-path": str(users)}, "bridge-way": 1, "bridge-path": str(bridge)}
    conf["dashboard"] = {"tokens-file": str(folder / "tokens")}
    flags = [*store_flags("redb", folder / "store"), "--node-name=single"]
    broker = SpawnedBroker(conf=yaml.safe_dump(conf | blocks), arguments=flags, level="info")
    try:
        yield broker
    finally:
        broker.kill()


def prepare(folder: Path) -> str:
    """Makes the files that a broker starts with, and returns an admin's lasting token."""
    folder.mkdir()
    (folder / "users.yml").write_text("acl: {'#': 3}\n")
    return dashboard_command("token", folder / "tokens", "script", "--role=admin")


def write(folder: Path, *, sequence: bool = False) -> None:
    token = prepare(folder)
    with running(folder, sequence=sequence) as broker:
        api = first_login(broker)
        for name in ("ann", "bob"):
            api.post(USERS, {"username": name, "password": "secret", "allow": True})
        device, _ = admitted(broker, V5, "device", **ANN, **persistent(V5, FOREVER))
        device.subscribe("plant/#", 1)
        leave(device)
        heir, _ = admitted(broker, V5, "heir", **BOB, **persistent(V5, FOREVER))
        heir.subscribe("will", 1)
        leave(heir)
        mortal, _ = admitted(broker, V5, "mortal", **ANN, will=will_of(V5, "will", b"of ann"), will_qos=1)
        # After SUBACK the will is stored, with its login.
        mortal.subscribe("unused")
        publisher, _ = admitted(broker, V5, "publisher", **BOB, clean=True, block=None)
        for payload in BRIDGED:
            assert publisher.publish("plant/a", payload, qos=1).reason == 0
    (folder / "token.json").write_text(json.dumps(token))


def verify(release: Path, folder: Path) -> None:
    unpack(release / ARCHIVE, folder)
    state = next(folder.rglob("state.json"))
    before = json.loads(state.read_text())
    with running(folder) as broker:
        assert try_login(broker, "admin", "another password").status == 401
        for api in (log_in(broker, "admin", PASSWORD), bearer(broker, json.loads((folder / "token.json").read_text()))):
            assert [user["username"] for user in api.get(USERS)] == ["ann", "bob"]
        assert attempt(broker, V5, "device", **BOB)[1].reason == NOT_AUTHORIZED
        device = resumed(broker, V5, "device", **ANN)
        assert [device.expect_message().payload for _ in BRIDGED] == BRIDGED
        if release not in BEFORE_0_3:
            assert resumed(broker, V5, "heir", **BOB).expect_message().payload == b"of ann"
    # the signing key is in there: with another one, all logins would have ended
    assert json.loads(state.read_text()) == before


def write_cluster(folder: Path, kind: type[Cluster]) -> None:
    """Three users come through the API. One is then deleted in a file, and one gets a new password there. A fourth has a tenant."""
    folder.mkdir()
    with contextlib.closing(Nodes(folder, {"ann": "first", "dismissed": "first"}, kind=kind)) as nodes:
        for name in ("kept", "deleted", "rotated"):
            nodes.api().post(USERS, {"username": name, "password": "by-api", "allow": True})
        nodes.api().put("/api/v1/tenants/acme")
        nodes.api().post(USERS, {"username": "lodger", "password": "by-api", "allow": True, "tenant": "acme"})
        shutil.copy(nodes.file(0), folder / OLD_COPY)
        nodes.passwd(0, "deleted", "--delete")
        nodes.passwd(0, "rotated", password="by-hand")
        nodes.reload(0)
        nodes.await_all("deleted", "by-api", admit=False)
        nodes.await_all("rotated", "by-hand", admit=True)
        # The answer comes when every node has stored the changes so far in its users-seen.json.
        nodes.api().post(USERS, {"username": "last", "password": "by-api", "allow": True})


def verify_cluster(release: Path, folder: Path) -> None:
    unpack(release / CLUSTER_ARCHIVE, folder)
    shares_edits = release not in BEFORE_0_3
    if shares_edits:
        # Only users-seen.json tells the node that its file had this user.
        assert passwd(folder / "users1/users.yml", "dismissed", "--delete").returncode == 0
    with contextlib.closing(Nodes(folder, {}, stored=True)) as nodes:
        nodes.await_all("deleted", "by-api", admit=False)
        if shares_edits:
            nodes.await_all("dismissed", "first", admit=False)
            # Only the records of retired passwords keep the old ones out.
            shutil.copy(folder / OLD_COPY, nodes.file(0))
            nodes.reload(0)
        nodes.join(nodes.file(0).read_text())
        logins = [("ann", "first"), ("kept", "by-api"), ("rotated", "by-hand"), ("rotated", "by-api"), ("deleted", "by-api")]
        for place in range(4):
            assert [nodes.admits(place, *login) for login in logins] == [True, True, True, False, False]
            if release not in BEFORE_0_4:
                assert nodes.admits(place, "lodger", "by-api")
                assert [user["username"] for user in nodes.api(place).get(USERS, tenant="acme")] == ["lodger"]
