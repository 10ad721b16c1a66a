# SPDX-License-Identifier: Apache-2.0
"""A single broker on a disk that is small, fails, or is tampered with."""

import os
import random
import shutil
import tempfile
import time
from pathlib import Path

import pytest
import yaml

from harness import V5, Deadline
from harness.backup import url
from harness.broker import ExitedAtStart, binary
from harness.ctl import Ctl
from harness.faults.disks import STORES, connack, ext4, immutable, needs_loop, needs_root, retained, run, state, tmpfs
from harness.faults.scrubbing import EVENTS
from harness.http import Api
from harness.login import initial_password_file
from harness.servers.redis import store_flags
from harness.sessions import admitted, leave, resumed, sleeper
from harness.waiting import until
from harness.wire import PUBACK, opened, persistent, publish, will_of

pytestmark = [needs_root, pytest.mark.parametrize("store", STORES)]
STATUS = "/api/v1/mqtt/stat/history"
BANNED, UNAVAILABLE, QUOTA_EXCEEDED = 0x8A, 0x88, 0x97


@pytest.fixture
def memory(tmp_path):
    """For images. On the machine's disk, each of their syncs would wait for other tests."""
    with tmpfs(tmp_path, 300_000_000) as folder:
        yield folder


def starter(spawn, store, path, **settings):
    return lambda: spawn(arguments=store_flags(store, path), level="info", **settings)


def settle_in(broker):
    """Returns the name of a stored session with one message."""
    name, (wire, _) = sleeper(broker, "stored"), opened(broker)
    assert wire.publish("stored", b"before", qos=2).reason == 0
    assert wire.publish("state", b"on", qos=1, retain=True).reason < 0x80
    Api(broker).post("/api/v1/mqtt/blacklist/banned")
    wire.close()
    return name


def assert_serves_what_needs_no_store(broker, name, why):
    until(lambda: state(broker), "unwritable".__eq__, "the failure shows")
    assert why in broker.await_line("ERROR", "cannot be written")
    assert why in str(Api(broker).get(STATUS))
    assert broker.metric("corqtt_store_unwritable") == 1
    (reader, _), (wire, _) = opened(broker), opened(broker)
    reader.subscribe("live", 1)
    assert wire.publish("live", b"x", qos=1).reason == 0
    assert reader.expect_message().payload == b"x"
    assert retained(broker, "state") == {"state": b"on"}
    assert wire.publish("stored", b"refused", qos=1).reason == QUOTA_EXCEEDED
    assert wire.publish("state", b"refused", qos=1, retain=True).reason == QUOTA_EXCEEDED
    assert connack(broker, "banned").reason == BANNED
    assert connack(broker, name, **persistent(V5)).reason == UNAVAILABLE
    assert connack(broker, name).reason == UNAVAILABLE


def test_one_topic_is_overwritten_for_ever_on_a_small_disk(spawn, tmp_path, store):
    draw = random.Random(1)
    with tmpfs(tmp_path, 84_000_000) as disk:
        start = starter(spawn, store, disk / "store")
        for _ in range(2):
            broker = start()
            wire, _ = opened(broker)
            for number in range(700):
                picture = draw.randbytes(200_000)
                assert wire.publish("picture", picture, qos=1, retain=True).reason < 0x80, (number, broker.log_tail())
            broker.kill()
        broker = start()
        assert retained(broker, "picture") == {"picture": picture}
        assert broker.metric("corqtt_store_damaged_rows_total") == 0
        broker.stop()


@needs_loop
def test_a_broker_outlives_a_read_only_disk_and_starts_on_it(spawn, memory, store):
    with ext4(memory, 200_000_000) as disk:
        start = starter(spawn, store, disk / "store", conf=yaml.safe_dump(EVENTS))
        broker = start()
        name = settle_in(broker)
        run("mount", "-o", "remount,abort", disk)
        opened(broker)[0].send(publish(V5, "other", b"x", qos=1, retain=True, pid=1))
        assert_serves_what_needs_no_store(broker, name, "os error")
        broker.stop()
        broker = start()
        assert_serves_what_needs_no_store(broker, name, "os error")
        broker.stop()
    # a copy, since another test's mount namespace can keep the aborted file system alive
    (copy := memory / "copy").mkdir()
    run("cp", "--sparse=always", memory / "ext4.img", copy)
    with ext4(copy, 0) as disk:
        start = starter(spawn, store, disk / "store", conf=yaml.safe_dump(EVENTS))
        run("mount", "-o", "remount,ro", disk)
        broker = start()
        assert_serves_what_needs_no_store(broker, name, "Read-only")
        run("mount", "-o", "remount,rw", disk)
        until(lambda: broker.starts, (2).__eq__, "it begins anew")
        wire = resumed(broker, V5, name)
        assert wire.expect_message().payload == b"before"
        broker.stop()


def test_no_broker_starts_without_its_bans(spawn, tmp_path, store):
    with tmpfs(tmp_path, 200_000_000) as disk:
        start = starter(spawn, store, disk / "store")
        settle_in(broker := start())
        broker.stop()
        for path in [*disk.rglob("*.jnl"), *disk.rglob("corqtt.redb")]:
            path.write_bytes(path.read_bytes().replace(b"banned", b"BANNED"))
        run("mount", "-o", "remount,ro", disk)
        with pytest.raises(ExitedAtStart, match="does not start without its bans"):
            start()


@needs_loop
def test_what_waits_for_a_failed_disk_is_neither_acknowledged_nor_sent_until_it_is_stored(spawn, memory, store):
    with ext4(memory, 200_000_000) as disk:
        start = starter(spawn, store, disk / "store")
        broker = start()
        name = settle_in(broker)
        (reader, _), (exact, _), (waiting, _) = admitted(broker, V5, "reader"), opened(broker), opened(broker)
        reader.subscribe("exact", 2)
        # a subscription is written again once its retained messages are sent, and that write must not be the first to fail
        broker.await_commits()
        # the first admin's files are written into the store's folder beside the start
        initial_password_file(broker)
        with immutable(disk / "store"):
            exact.send(publish(V5, "exact", b"once", qos=2, pid=1))
            # the reader's shard must have that message first, since it refuses it once the next one's write has failed
            for wire in (exact, reader):
                wire.expect_alive()
            exact.send(publish(V5, "stored", b"during", qos=1, pid=2))
            assert_serves_what_needs_no_store(broker, name, "os error")
            for wire in (reader, exact):
                wire.expect_alive()
        assert reader.expect_message().payload == b"once"
        assert exact.receive().reason == 0
        stored = [b"before", *[b"during"] * (exact.expect(PUBACK).reason == 0), b"after"]
        until(lambda: state(broker), "ok".__eq__, "the store is written again")
        assert waiting.publish("stored", b"after", qos=1).reason == 0
        assert broker.starts == 1
        broker.kill()
        wire = resumed(broker := start(), V5, name)
        assert [wire.expect_message().payload for _ in stored] == stored
        broker.stop()


def test_a_deleted_store_is_noticed(spawn, tmp_path, store):
    broker = starter(spawn, store, tmp_path / "store")()
    name = settle_in(broker)
    device, _ = opened(broker, will=will_of(V5, "state", b"off"), will_retain=True)
    # the first admin's files are written into the store's folder beside the start
    initial_password_file(broker)
    shutil.rmtree(tmp_path / "store")
    assert_serves_what_needs_no_store(broker, name, "was deleted")
    device.close()
    until(lambda: retained(broker, "state"), {"state": b"off"}.__eq__, "the will replaces the value")


@pytest.mark.full
def test_a_ban_that_cannot_be_stored_holds_and_its_answer_says_so(spawn, tmp_path, store):
    broker = starter(spawn, store, tmp_path / "store")()
    shutil.rmtree(tmp_path / "store")
    until(lambda: state(broker), "unwritable".__eq__, "the failure shows")
    refusal = Ctl(tmp_path, url(broker)).run("ban", "intruder", status=1).stderr
    assert "503" in refusal and "the change is in force, but is lost if the broker restarts" in refusal
    assert connack(broker, "intruder").reason == BANNED


def test_a_repair_without_room_says_what_it_needs_and_leaves_nothing(spawn, tmp_path, store):
    with tmpfs(tmp_path, 200_000_000) as disk:
        start = starter(spawn, store, disk / "store")
        wire, _ = opened(broker := start())
        pictures = {f"picture/{number}": random.Random(number).randbytes(200_000) for number in range(60)}
        for topic, picture in pictures.items():
            assert wire.publish(topic, picture, qos=1, retain=True).reason < 0x80
        broker.stop()
        (disk / "store/DAMAGED").write_text("a test says so")
        (disk / "store/RESERVE").unlink()
        with (disk / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - 4_000_000)
        with pytest.raises(ExitedAtStart, match=r"needs about 15\d{6} bytes, and \d{7} are free"):
            start()
        assert not (disk / "store/NEW").exists()
        assert shutil.disk_usage(disk).free > 3_900_000
        (disk / "filler").unlink()
        broker = start()
        assert len(Api(broker).get("/api/v1/mqtt/retained", search="picture/", page_size=100)["items"]) == len(pictures)
        broker.stop()


def test_a_file_that_root_has_left_is_named_with_its_owner(spawn, store):
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        path, program = Path(folder, "store"), shutil.copy(binary(), folder)
        starter(spawn, store, path)().stop()
        run("chown", "-R", "nobody", folder)
        left = path / ("corqtt.redb" if store == "redb" else "fjall/keyspaces/3/current")
        run("chown", "root", left)
        as_nobody = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", program]
        ended = run(
            "sh",
            "-c",
            '"$@" 2>&1; echo "status $?"',
            "sh",
            *as_nobody,
            "--tcp=127.0.0.1:0",
            "--ws=off",
            "--http=off",
            *store_flags(store, path),
        )
        assert f"{left} belongs to the user root, and this process runs as nobody; run: chown -R nobody {path}" in ended
        assert ended.endswith("status 1\n")


def test_the_start_warns_of_a_disk_below_the_minimum(spawn, tmp_path, store):
    with tmpfs(tmp_path, 20_000_000) as disk:
        broker = starter(spawn, store, disk / "store")()
        broker.await_line("WARN", "less disk space than the minimum")
        assert (disk / "store/RESERVE").stat().st_size <= 5_000_000
        broker.stop()


@pytest.mark.parametrize("size", [32_000_000, pytest.param(128 << 20, marks=pytest.mark.full)])
def test_a_backlog_fills_a_small_disk_again_and_again(spawn, tmp_path, store, size):
    draw = random.Random(1)
    with tmpfs(tmp_path, size) as disk:
        broker = starter(spawn, store, disk / "store", conf="mqtt: {limits: {queued-bytes: 0}}")()
        name, (publisher, _) = sleeper(broker, "stored"), opened(broker)
        # compactions run amid a slow drain, and after a quick one
        for pause in (0.03, 0, 0):
            sent = []
            while publisher.publish("stored", body := draw.randbytes(size // 640), qos=1).reason == 0:
                sent.append(body)
            assert len(sent) > 100, broker.log_tail()
            wire = resumed(broker, V5, name)
            for body in sent:
                assert wire.expect_message().payload == body
                time.sleep(pause)
            leave(wire)
            deadline = Deadline("the room comes back", 60)
            while state(broker) != "ok" or not (disk / "store/RESERVE").exists() or shutil.disk_usage(disk).used > size / 2:
                deadline.pause()
        broker.stop()
