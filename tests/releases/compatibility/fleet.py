# SPDX-License-Identifier: Apache-2.0
"""Three nodes with a fleet's users, and their backup: roles, imported and deleted users, delayed messages, dashboard accounts.

The first import is in the Raft snapshot, and the second in the log. The stores have no copies, and the third node was down
when the last user was deleted. Fixtures are written once, so the names and passwords here must not change.
"""

import contextlib
import json
import time
from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import partial
from pathlib import Path

import pytest
import yaml

from harness import V5
from harness.auth.nodes import USERS, Nodes
from harness.backup import ROUTE as BACKUP
from harness.backup import corqtt
from harness.broker import SpawnedBroker
from harness.cluster import Cluster
from harness.http import Api
from harness.login import PASSWORD, dashboard_command, first_login, log_in, try_login
from harness.releases.archives import ClusterApart
from harness.servers.redis import store_flags
from harness.sessions import admitted, attempt, leave, resumed
from harness.snapshots import LONG_TOPIC, fill_log
from harness.tenants import NOT_AUTHORIZED
from harness.waiting import until
from harness.wire import Wire, persistent
from releases.compatibility.content import FOREVER, assert_properties, block
from releases.compatibility.handed_over import assert_kept

ARCHIVE = "fleet.tar.xz"
# The users file with which the nodes began, and what the release lists.
FIRST_FILE, LISTED = "users-first.yml", "listed.json"
ONE_COPY = {"cluster": {"replicas": 1}}
BAD_LOGIN = 0x86
SECRET = "k3Jx9QmZ7pLw2Vb8Nc4Ty6"
RULES = {
    "roles": {
        "pump": {"acl": {"plant/%c/#": "readwrite"}, "username-as-client-id": True, "publish-rate": 5000},
        "reader": {"plant/#": "read"},
        "writer": {"plant/#": "write"},
    },
    "acl": {"plant/key": "deny", "public": "write"},
}
EARLY_IMPORT = f"""\
username,random_password,roles,tenant,allow
pump-1,{SECRET},pump,,
lodger,{SECRET},reader writer,acme,
barred,{SECRET},writer,,false
changed,{SECRET},writer,,
returner,{SECRET},reader,,
deleted,{SECRET},reader,,
"""
LATE_IMPORT = f"""\
username,password,random_password,roles
pump-2,,{SECRET},pump
typed,typed-by-hand,,reader writer
leaver,,{SECRET},reader
"""
TOPICS = ("plant/pump-1/a", "plant/pump-2/a", "plant/key", "public", "office")
# The password of each user who may log in, and the `TOPICS` that it may write.
GRANTS = {
    "ann": ("first", ["plant/pump-1/a", "plant/pump-2/a", "public", "office"]),
    "pump-1": (SECRET, ["plant/pump-1/a", "public"]),
    "pump-2": (SECRET, ["plant/pump-2/a", "public"]),
    "lodger": (SECRET, ["plant/pump-1/a", "plant/pump-2/a", "public"]),
    "typed": ("typed-by-hand", ["plant/pump-1/a", "plant/pump-2/a", "public"]),
    "changed": ("changed", ["public", "office"]),
    "returner": ("returned", ["public"]),
}
# The client of a user has a session on the third node, with one queued message. "returner" was deleted before it had that one.
SLEEPERS = {"pump-1": "plant/pump-1/command", "returner": "plant/news"}
# The delayed messages of each of these users. The longer delay has ended too if the fixture is old enough.
SCHEDULERS, DELAYS = {"typed": None, "lodger": "acme"}, (30, 497 * 86_400)
# The flags of the dashboard's further accounts. "gone" is deleted again.
ACCOUNTS = {"watcher": ["--role=viewer"], "newcomer": ["--must-change"], "gone": []}


def login(name: str) -> dict:
    return {"username": name, "password": GRANTS.get(name, (SECRET,))[0].encode()}


def client(node: SpawnedBroker, name: str) -> Wire:
    return admitted(node, V5, f"{name}-client", clean=True, block=None, **login(name))[0]


def sleep(node: SpawnedBroker, name: str, topic_filter: str) -> None:
    wire, _ = admitted(node, V5, name, **login(name), **persistent(V5, FOREVER))
    wire.subscribe(topic_filter, 2)
    leave(wire)


def delayed(admin: Api, name: str) -> list[dict]:
    tenant = {"tenant": SCHEDULERS[name]} if SCHEDULERS[name] else {}
    found = admin.get("/api/v1/delayed", user=name, **tenant)["items"]
    return [{key: value for key, value in each.items() if key not in ("id", "node")} for each in found]


def listed(admin: Api) -> dict[str, list[dict]]:
    routes = {name: admin.get(f"/api/v1/{name}") for name in ("auth/roles", "auth/acl", "dashboard/users")}
    return routes | {"users": [user for user in admin.get(USERS) if user["username"] != "leaver"]}


def write(folder: Path) -> None:
    (folder / "users0").mkdir(parents=True)
    (folder / "users0/users.yml").write_text(yaml.safe_dump(RULES))
    with contextlib.closing(Nodes(folder, {"ann": "first"}, kind=partial(ClusterApart, **ONE_COPY))) as nodes:
        (folder / FIRST_FILE).write_text(nodes.first_text)
        admin = first_login(nodes[0])
        write_accounts(folder, nodes)
        admin.put("/api/v1/tenants/acme")
        admin.post("/api/v1/auth/import", EARLY_IMPORT.encode())
        admin.delete(f"{USERS}/returner")
        fill_log(nodes.cluster, LONG_TOPIC, **login("ann"))
        admin.post("/api/v1/auth/import", LATE_IMPORT.encode())
        admin.delete(f"{USERS}/deleted")
        admin.put(f"{USERS}/changed", {"password": "changed", "roles": ["reader"]})
        admin.post(f"{USERS}/changed/acl", {"topic": "office", "access": 2})
        admin.post(USERS, {"username": "returner", "password": "returned", "allow": True, "roles": ["reader"]})

        for name, topic in (SLEEPERS | {"leaver": "plant/news"}).items():
            sleep(nodes[2], name, topic)
        for topic in SLEEPERS.values():
            assert client(nodes[0], "ann").publish(topic, b"queued", qos=1).reason == 0
        for name in SCHEDULERS:
            sleep(nodes[0], name, "plant/job/+")
            wire = client(nodes[1], name)
            for delay in DELAYS:
                assert wire.publish(f"$delayed/{delay}/plant/job/{delay}", name.encode(), qos=2, block=block()).reason == 0
        (folder / "backup").write_bytes(admin.request("GET", BACKUP).body)
        corqtt("restore", folder / "backup", "--check")
        found = {"access": listed(admin), "delayed": {name: delayed(admin, name) for name in SCHEDULERS}}
        (folder / LISTED).write_text(json.dumps(found))

        nodes[2].stop()
        admin.delete(f"{USERS}/leaver")
        assert [len(delayed(admin, name)) for name in SCHEDULERS] == [len(DELAYS)] * len(SCHEDULERS), "a delay has ended"
    assert b"leaver".hex() in corqtt("store", "dump", *store_flags("redb", folder / "2/store")).decode()


def write_accounts(folder: Path, nodes: Nodes) -> None:
    def names() -> list[set[str]]:
        return [{user["username"] for user in nodes.api(at).get("/api/v1/dashboard/users")} for at in nodes.cluster.places]

    file, wanted = folder / "0/store/dashboard/users.json", {"admin"}
    for name, flags in (*ACCOUNTS.items(), ("gone", ["--delete"])):
        dashboard_command("passwd", file, name, *flags, stdin=PASSWORD)
        nodes[0].reload()
        wanted ^= {name}
        until(names, ([wanted] * 3).__eq__, f"all nodes have the change of {name}")


@contextlib.contextmanager
def stored_nodes(folder: Path) -> Iterator[Nodes]:
    with contextlib.closing(Nodes(folder, {}, stored=True, kind=partial(Cluster, **ONE_COPY))) as nodes:
        yield nodes


@contextlib.contextmanager
def restored_broker(folder: Path) -> Iterator[SpawnedBroker]:
    """It has nothing but the backup, and is killed at the end."""
    conf = yaml.safe_dump({"auth": {"way": 1, "datasource": "file", "conf-path": str(folder / "restored.yml")}})
    (folder / "corqtt.yml").write_text(conf)
    flags = store_flags("fjall", folder / "restored")
    corqtt("restore", folder / "backup", f"--conf={folder}/corqtt.yml", *flags)
    broker = SpawnedBroker(conf=conf, arguments=flags, shards=2, level="info")
    try:
        yield broker
    finally:
        broker.kill()


def verify(folder: Path, nodes: Sequence[SpawnedBroker]) -> None:
    released = json.loads((folder / LISTED).read_text())
    for name, topic in SLEEPERS.items():
        # A role makes the name of a pump its client id.
        wire = resumed(nodes[0], V5, "any" if name.startswith("pump") else name, **login(name))
        message = wire.expect_message()
        assert (message.topic, message.payload) == (topic, b"queued")
        leave(wire)
    for name, messages in released["delayed"].items():
        verify_delayed(nodes[0], name, messages)
    for node in nodes:
        for name, found in listed(log_in(node)).items():
            assert_kept(released["access"][name], found)
        verify_users(node)
        verify_accounts(node)


def verify_delayed(node: SpawnedBroker, name: str, messages: list[dict]) -> None:
    times = [seconds_of(each.pop("due_at")) for each in messages]
    due = [each for each, at in zip(messages, times, strict=True) if at <= time.time()]
    wire = resumed(node, V5, name, **login(name))
    for each in due:
        message = wire.expect_message()
        assert (message.topic, message.qos, message.payload) == (each["topic"], 2, name.encode())
        assert_properties(message)
    leave(wire)
    waiting = delayed(log_in(node), name)
    assert_kept(messages[len(due) :], waiting)
    # A store converts the time to its own clock.
    assert [seconds_of(each["due_at"]) for each in waiting] == pytest.approx(times[len(due) :], abs=1)


def seconds_of(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def verify_users(node: SpawnedBroker) -> None:
    for name, (_, topics) in GRANTS.items():
        wire = client(node, name)
        assert [topic for topic in TOPICS if wire.publish(topic, qos=1).reason != NOT_AUTHORIZED] == topics, name
        leave(wire)
    for name in ("barred", "changed", "returner", "deleted"):
        assert attempt(node, V5, "refused", username=name, password=SECRET.encode())[1].reason == BAD_LOGIN


def verify_accounts(node: SpawnedBroker) -> None:
    assert try_login(node, "gone", PASSWORD).status == 401
    watcher, newcomer = log_in(node, "watcher"), log_in(node, "newcomer")
    assert [api.request("GET", "/api/v1/tenants").status for api in (watcher, newcomer)] == [200, 403]
    assert watcher.request("PUT", "/api/v1/tenants/bolt").status == 403


def verify_last_deletion(nodes: Nodes) -> None:
    """Only the records of deletions end a session on the node that was down. The file's change would leave it."""
    until(lambda: nodes.api(2).get("/api/v1/client", id="leaver")["client"], lambda found: found is None, "the session has ended")
    nodes.await_all("leaver", SECRET, admit=False)
