# SPDX-License-Identifier: Apache-2.0
"""`corqtt backup` and `corqtt restore` with a single broker."""

import contextlib
import http.client
import json
import os
import stat
import subprocess
from pathlib import Path

import pytest
import yaml

from harness import V5, Deadline
from harness.backup import PREAMBLE, ROUTE, Operator, corqtt, frames, url
from harness.broker import ExitedAtStart, binary
from harness.certificates import authority
from harness.client import World
from harness.http import Api
from harness.login import PASSWORD, bearer, dashboard_command, first_login, log_in
from harness.servers.redis import Redis, store_flags
from harness.sessions import admitted, attempt, resumed, sleeper
from harness.traffic.backups import Traffic, queued
from harness.wire import PUBREC, PUBREL, ack, persistent, properties, publish

pytestmark = pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles keep nothing")

BANNED = 0x8A
# More than the sockets and the broker buffer, so that an unread download stays unfinished.
BACKLOG = [bytes([number]) * 700_000 for number in range(30)]


def full(*values):
    return pytest.param(*values, marks=pytest.mark.full)


@pytest.fixture
def operator(tmp_path):
    return Operator(tmp_path)


@pytest.fixture
def store(tmp_path):
    """The flags of a store: store("old", "redis")."""
    with contextlib.ExitStack() as stack:

        def flags(name, way="redb"):
            redis = stack.enter_context(contextlib.closing(Redis())) if way == "redis" else None
            return [*store_flags(way, tmp_path / name, redis), f"--storage-path={tmp_path / name}"]

        yield flags


@pytest.fixture
def start(store, spawn, operator):
    """Starts a broker that knows the operator's token, after restoring `backup` if there is one."""

    def start_one(way="redb", *flags, backup=None, settings=None):
        flags = [*store("new" if backup else "old", way), *flags]
        if backup:
            corqtt("restore", "-", *flags, stdin=backup)
        return spawn(arguments=flags, conf=yaml.safe_dump(operator.settings | (settings or {})), level="info")

    return start_one


def fill(broker):
    """Returns the name of a session that has `BACKLOG`."""
    name, (publisher, _) = sleeper(broker, "backlog"), admitted(broker, V5, "filler")
    for payload in BACKLOG:
        assert publisher.publish("backlog", payload, qos=1).reason == 0
    return name


@pytest.mark.parametrize(
    ("old", "sync", "new"),
    [
        ("fjall", "always", "redb"),
        full("redb", "never", "fjall"),
        full("fjall", "never", "redis"),
        full("redis", "always", "fjall"),
    ],
)
def test_a_backup_under_load_has_all_that_was_acknowledged(start, operator, old, sync, new):
    broker = start(old, f"--storage-sync={sync}", "--shards=4")
    traffic = Traffic([broker])
    with traffic.running():
        acknowledged, backup = traffic.back_up(operator)
    broker.kill()
    restored = start(new, backup=backup)
    traffic.check([restored], acknowledged)
    restored.kill()


@pytest.mark.parametrize("way", [full("fjall"), full("redb"), "redis"])
def test_changes_during_the_download_are_not_in_the_backup(start, operator, way):
    broker = start(way)
    name = fill(broker)
    with operator.download(broker) as response:
        assert len(queued(broker, name)) == len(BACKLOG)
        admitted(broker, V5, name, clean=True)[0].publish("later", b"x", qos=1, retain=True)
        assert b"another backup is running" in operator.back_up(broker, status=1)
        backup = response.read()
    broker.kill()
    restored = start(way, backup=backup)
    assert [message.payload for message in queued(restored, name)] == BACKLOG
    assert b"later" not in backup
    restored.kill()


def test_flows_retained_messages_bans_and_users_come_back_but_no_login(start, store, tmp_path):
    broker, file = start(), tmp_path / "backup"
    admin = first_login(broker)
    admin.post("/api/v1/mqtt/blacklist/intruder")
    admin.post("/api/v1/bans", {"kind": "username", "value": "leaver"})
    (sender, _), (receiver, _) = admitted(broker, V5, "sender"), admitted(broker, V5, "receiver")
    receiver.subscribe("flow", 2)
    sender.publish("state", b"on", qos=1, retain=True, block=properties(message_expiry=500))
    sender.send(publish(V5, "flow", b"once", qos=2, pid=7))
    sender.expect(PUBREC)
    pid = receiver.expect_message(acknowledge=False).pid
    receiver.send(ack(PUBREC, pid))
    receiver.expect(PUBREL)
    assert b"from 1 node" in corqtt("backup", file, url(broker), "--user=admin", stdin=PASSWORD.encode())
    broker.kill()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert json.loads((tmp_path / "old/dashboard/state.json").read_text())["accounts"]["key"].encode() not in file.read_bytes()

    restored = start(backup=file.read_bytes())
    Api(restored, admin.headers).request("GET", "/dashboard/session").expect(401)
    assert log_in(restored).get("/dashboard/session")["role"] == "admin"
    assert attempt(restored, V5, "intruder")[1].reason == BANNED
    assert attempt(restored, V5, "any", username="leaver")[1].reason == BANNED
    sender, receiver = resumed(restored, V5, "sender"), resumed(restored, V5, "receiver")
    assert receiver.expect(PUBREL).pid == pid
    sender.send(publish(V5, "flow", b"once", qos=2, pid=7, dup=True))
    sender.expect(PUBREC)
    receiver.subscribe("state", 1)
    retained = receiver.expect_message()
    assert retained.payload == b"on"
    assert 400 < retained.properties["message_expiry"] <= 500
    restored.kill()
    corqtt("store", "check", *store("new"))


def test_refusals_name_the_cause_and_leave_nothing_behind(start, store, operator, tmp_path):
    broker, file = start(), tmp_path / "backup"
    Api(broker).request("GET", ROUTE).expect(401)
    assert b"either --token-file or --user" in corqtt("backup", file, url(broker), status=2)
    assert b"401" in corqtt("backup", file, url(broker), "--user=admin", stdin=b"wrong", status=1)
    assert not list(tmp_path.glob("backup*"))
    operator.back_up(broker, file)
    assert b"exists" in operator.back_up(broker, file, status=1)
    broker.kill()
    assert b"is whole" in corqtt("restore", file, "--check")
    assert b"another --storage-path" in corqtt("restore", file, *store("old"), status=1)
    assert b"another --raft-dir" in corqtt("restore", file, *store("new"), f"--raft-dir={tmp_path}", status=1)
    assert b"keeps nothing" in corqtt("restore", file, *store("new", "memory"), status=1)

    whole = file.read_bytes()
    manifest, rows, end = frames(whole)
    for words, bad in [
        (b"not a backup", b""),
        (b"has format 2", whole[: PREAMBLE - 1] + b"\2" + whole[PREAMBLE:]),
        (b"cut off", whole[:-1]),
        (b"cut off", whole[:PREAMBLE] + manifest + rows),
        (b"damaged", whole[:PREAMBLE] + manifest + end),
        (b"damaged", whole.replace(b"seed", b"reed")),
        (b"damaged", whole + b"\n"),
    ]:
        assert words in corqtt("restore", "-", "--check", stdin=bad, status=1)
    assert b"cut off" in corqtt("restore", "-", *store("new"), stdin=whole[:-1], status=1)
    assert not list((tmp_path / "new").iterdir())


def test_the_memory_store_has_no_backup(start, operator):
    broker = start("memory")
    assert b"run the broker with fjall, redb or redis" in operator.back_up(broker, status=1)
    broker.kill()


def test_a_backup_over_https_verifies_the_certificate(start, tmp_path):
    dashboard_command("passwd", tmp_path / "users.json", "ann", stdin=PASSWORD)
    tls = {"server-cert": str(authority().file("server.pem")), "server-key": str(authority().file("server.key"))}
    broker = start(settings={"dashboard": {"users-file": str(tmp_path / "users.json"), "tls": tls}})
    command, password = ["backup", "-", url(broker, "https"), "--user=ann", "--ca-cert"], PASSWORD.encode()
    assert b"invalid peer certificate" in corqtt(*command, authority().file("another-ca.pem"), stdin=password, status=1)
    corqtt("restore", "-", "--check", stdin=corqtt(*command, authority().file("ca.pem"), stdin=password))
    broker.kill()


@pytest.mark.full
def test_a_caller_that_goes_or_stalls_loses_its_snapshot(start, operator):
    broker = start()
    fill(broker)
    with operator.download(broker):
        pass
    broker.await_line("backup failed", "the caller has gone")
    with operator.download(broker) as response:
        broker.await_lines(lambda lines: any("the download stalled" in line for line in lines), "the broker gives up", 60)
        assert bearer(broker, operator.token).request("GET", ROUTE).status == 200
        with pytest.raises((http.client.IncompleteRead, ConnectionError)):
            response.read()


@pytest.mark.full
def test_with_redis_too_many_changes_fail_the_backup_and_not_the_broker(start, operator):
    broker = start("redis", settings={"mqtt": {"limits": {"memory-max": 128 << 20}}})
    name = fill(broker)
    with operator.download(broker) as response:
        assert len(queued(broker, name)) == len(BACKLOG)
        admitted(broker, V5, name, clean=True)
        with pytest.raises(http.client.IncompleteRead) as cut:
            response.read()
    assert b"too many rows changed" in corqtt("restore", "-", "--check", stdin=cut.value.partial, status=1)
    operator.back_up(broker)


@pytest.mark.full
@pytest.mark.parametrize("way", ["fjall", "redb"])
def test_a_full_disk_fails_the_backup_and_not_the_broker(spawn, operator, tmp_path, way):
    unshare, small = ["unshare", "--map-root-user", "--mount"], tmp_path / "small"
    if subprocess.call([*unshare, "true"], stderr=subprocess.DEVNULL):
        pytest.skip("mounting a file system needs root or user namespaces")
    small.mkdir()
    prefix = [*unshare, "sh", "-c", 'mount -t tmpfs -o size=200m tmpfs "$0" && exec "$@"', str(small)]
    broker = spawn(arguments=store_flags(way, small), conf=yaml.safe_dump(operator.settings), level="info", prefix=prefix)
    name, ballast = fill(broker), Path(f"/proc/{broker.process.pid}/root{small}/ballast")
    with operator.download(broker) as response:
        with pytest.raises(OSError, match="No space left"):
            ballast.write_bytes(bytes(200 << 20))
        publisher, _ = admitted(broker, V5, "publisher")
        while publisher.publish("backlog", BACKLOG[0], qos=1).reason == 0:
            pass
        with pytest.raises(http.client.IncompleteRead) as cut:
            response.read()
    assert b"ran out of disk space" in corqtt("restore", "-", "--check", stdin=cut.value.partial, status=1)
    ballast.unlink()
    broker.await_line("the store has room again")
    operator.back_up(broker)
    assert [message.payload for message in queued(broker, name)][: len(BACKLOG)] == BACKLOG


@pytest.mark.full
def test_no_broker_starts_on_a_restore_that_was_killed(start, store, spawn, operator, tmp_path):
    backup = operator.back_up(start())
    with subprocess.Popen([binary(), "restore", "-", *store("new")], stdin=subprocess.PIPE, bufsize=0) as restore:
        restore.stdin.write(backup[:-1])
        deadline = Deadline("the restore has begun")
        while not (tmp_path / "new/RESTORE").exists():
            deadline.pause()
        restore.kill()
    with pytest.raises(ExitedAtStart, match="only a part of the dump or backup"):
        spawn(arguments=store("new"))


@pytest.mark.full
def test_only_the_session_of_a_connected_client_does_not_age_in_a_backup(start, operator):
    broker, seconds = start(), 5
    offline = sleeper(broker, "news", **persistent(V5, seconds))
    broker.await_commits()
    with contextlib.closing(admitted(broker, V5, "online", **persistent(V5, seconds))[0]):
        backup = operator.back_up(broker)
    with contextlib.closing(World(broker, V5)) as world:
        world.alarm(seconds + 1)
    restored = start(backup=backup)
    assert [attempt(restored, V5, name)[1].resumed for name in ("online", offline)] == [True, False]
    first_login(restored)
