# SPDX-License-Identifier: Apache-2.0
"""The room of messages comes back however they end, and a full disk is announced and can be emptied."""

import contextlib
import math
import os
import random
import shutil
import time

import pytest
import yaml

from harness import V5, Deadline
from harness.backup import corqtt
from harness.broker import resident_bytes
from harness.faults.losses import fill
from harness.faults.scrubbing import LIMITS, store_queues
from harness.faults.slow_disk import preload
from harness.servers.redis import store_flags
from harness.sessions import admitted, resumed, sleeper
from harness.traffic.backups import number_of
from harness.wire import opened, properties

MIB = 1 << 20
BODY = random.Random(1).randbytes(MIB // 16)
# a room of 1 GiB, and an allowance of 1 MiB for queues that are gone
STORED_LIMIT = b"""{"corqtt-store-format":4}
{"table":"meta","about":"queue-allowance","key":"71756575652d616c6c6f77616e6365","value":"0000000000100000"}
{"table":"meta","about":"queue-room","key":"71756575652d726f6f6d","value":"0000000040000000"}
{"corqtt-store-rows":2}
"""


def file_bytes(paths):
    total = 0
    for path in paths:
        # a compaction may remove the file
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


def disk_bytes(directory):
    return file_bytes(path for path in directory.rglob("*") if path.suffix != ".jnl" and path.name != "RESERVE")


@pytest.mark.parametrize(
    ("store", "end"),
    [
        pytest.param(store, end, marks=[] if (store, end) == ("fjall", "drain") else [pytest.mark.full])
        for store in ("fjall", "redb")
        for end in ("drain", "clean-start", "expiry")
    ],
)
def test_the_room_of_a_backlog_comes_back_although_small_messages_lie_between(spawn, tmp_path, store, end):
    limits = {"limits": {**LIMITS["limits"], "store-bytes": "160MiB", "queued-bytes": 0}}
    broker = spawn(conf=yaml.safe_dump({"mqtt": limits}), arguments=store_flags(store, tmp_path), level="info")
    large, small, (publisher, _) = sleeper(broker, "large"), sleeper(broker, "small"), opened(broker)
    count = 0
    while publisher.publish("large", BODY, qos=1).reason == 0:
        count += 1
        if count % 32 == 0:
            publisher.publish("small", BODY[:500], qos=1)
    assert disk_bytes(tmp_path) > 128 * MIB
    wire, _ = admitted(broker, V5, large, clean=end == "clean-start", block=properties(session_expiry=1, receive_maximum=10))
    for _ in range(count * (end == "drain")):
        wire.expect_message()
    wire.close()

    deadline = Deadline("the room comes back", 60)
    while disk_bytes(tmp_path) > 64 * MIB or broker.metric("corqtt_store_full"):
        deadline.pause()
    assert resumed(broker, V5, small).expect_message().payload == BODY[:500]


@pytest.mark.full
@pytest.mark.parametrize("store", ["fjall", "redb"])
def test_an_idle_store_frees_the_room_of_a_small_backlog_too(spawn, tmp_path, store):
    broker = spawn(conf=yaml.safe_dump({"mqtt": LIMITS}), arguments=store_flags(store, tmp_path))
    client_id, (publisher, _) = sleeper(broker, "large"), opened(broker)
    for _ in range(24 * MIB // len(BODY)):
        assert publisher.publish("large", BODY, qos=1).reason == 0
    admitted(broker, V5, client_id, clean=True)[0].close()

    deadline = Deadline("the room and the memory come back", 60)
    while disk_bytes(tmp_path) > 8 * MIB or resident_bytes(broker.process.pid, "RssAnon") > 20 * MIB:
        deadline.pause()


@pytest.mark.parametrize("store", ["fjall", pytest.param("redb", marks=pytest.mark.full)])
def test_a_full_disk_is_announced_and_a_queue_is_emptied_although_fallocate_reserves_nothing(small_disk, spawn, tmp_path, store):
    env = preload("no_fallocate", tmp_path)
    broker = spawn(arguments=store_flags(store, small_disk / "store"), env=env, level="info")
    [name] = store_queues(broker, 1, 500)
    sleeper(broker, "other")
    fill(small_disk)
    broker.await_line("WARN", "nearly full")
    assert broker.metric("corqtt_store_disk_low") == 1
    assert broker.metric("corqtt_store_disk_free_bytes") < 64 * MIB < broker.metric("corqtt_store_disk_size_bytes")
    publisher, _ = opened(broker)
    while publisher.publish("other", BODY, qos=1).reason == 0:
        pass
    wire = resumed(broker, V5, name)
    assert [number_of(wire.expect_message()) for _ in range(500)] == list(range(500))


@pytest.mark.parametrize("store", ["fjall", pytest.param("redb", marks=pytest.mark.full)])
def test_queues_get_the_room_that_is_freed_after_the_start(small_disk, spawn, store):
    filler = fill(small_disk)
    os.truncate(filler, filler.stat().st_size - 110 * MIB)
    broker = spawn(arguments=store_flags(store, small_disk / "store"))
    assert broker.metric("corqtt_store_queued_max_bytes") < 28 * MIB
    client_id, (publisher, _) = sleeper(broker, "large"), opened(broker)
    filler.unlink()
    deadline = Deadline("the default of queued-bytes rises")
    while broker.metric("corqtt_store_queued_max_bytes") < 40 * MIB:
        deadline.pause()

    count = 32 * MIB // len(BODY)
    for number in range(count):
        assert publisher.publish("large", b"%04d" % number + BODY, qos=1).reason == 0
    assert broker.metric("corqtt_store_queued_max_bytes") < 70 * MIB
    wire = resumed(broker, V5, client_id)
    assert [int(wire.expect_message().payload[:4]) for _ in range(count)] == list(range(count))


def test_a_restart_does_not_take_the_queues_for_the_files_of_other_programs(small_disk, spawn):
    flags = store_flags("fjall", small_disk / "store")
    broker = spawn(arguments=flags)
    sleeper(broker, "t")
    limit, (publisher, _) = broker.metric("corqtt_store_queued_max_bytes"), opened(broker)
    for _ in range(16 * MIB // len(BODY)):
        assert publisher.publish("t", BODY, qos=1).reason == 0
    broker.kill()
    assert spawn(arguments=flags).metric("corqtt_store_queued_max_bytes") == pytest.approx(limit, rel=0.01)


def test_version_1_of_the_stored_limit_opens_and_leaves_the_default_alone(small_disk, spawn):
    flags = store_flags("fjall", small_disk / "store")
    broker = spawn(arguments=store_flags("fjall", small_disk / "empty"))
    default = broker.metric("corqtt_store_queued_max_bytes")
    broker.stop()
    shutil.rmtree(small_disk / "empty")
    corqtt("store", "load", "-", *flags, stdin=STORED_LIMIT)
    assert spawn(arguments=flags).metric("corqtt_store_queued_max_bytes") == pytest.approx(default, rel=0.005)


def test_a_load_on_a_full_disk_blames_the_store_and_not_the_dump(small_disk, spawn, tmp_path):
    broker = spawn(arguments=store_flags("fjall", tmp_path))
    store_queues(broker, 1, 40_000)
    broker.stop()
    dump = corqtt("store", "dump", *store_flags("fjall", tmp_path))
    filler = fill(small_disk)
    os.truncate(filler, filler.stat().st_size - MIB)
    error = corqtt("store", "load", "-", *store_flags("redb", small_disk / "store"), stdin=dump, status=1)
    assert b"the new store has no room" in error


def test_a_start_on_a_disk_without_any_room_drops_nothing_before_or_after_space_is_freed(small_disk, spawn):
    flags = store_flags("fjall", small_disk / "store")
    broker = spawn(arguments=flags)
    client_id, (publisher, _), sent = sleeper(broker, "t"), opened(broker), []

    def is_accepted(size):
        payload = b"%-*d" % (size, len(sent))
        if accepted := publisher.publish("t", payload, qos=1).reason == 0:
            sent.append(payload)
        return accepted

    assert all(is_accepted(1000) for _ in range(60))
    broker.kill()
    (small_disk / "store" / "RESERVE").unlink()
    # A start writes a few bytes, and fails as documented if the journal happens to end with its last block.
    with (small_disk / "store/fjall/0.jnl").open("r+b") as journal:
        end = len(journal.read(MIB).rstrip(b"\0"))
        os.posix_fallocate(journal.fileno(), end, 512)
    filler = fill(small_disk)
    broker = spawn(arguments=flags)
    assert broker.metric("corqtt_store_queued_max_bytes") >= broker.metric("corqtt_store_queued_bytes") + MIB

    publisher, _ = opened(broker)
    filler.unlink()
    deadline = Deadline("the store takes 8 MiB")
    while len(sent) < 60 + 32:
        if not is_accepted(MIB // 4):
            deadline.pause()
    wire = resumed(broker, V5, client_id)
    assert [int(wire.expect_message().payload) for _ in sent] == list(range(len(sent)))


@pytest.mark.parametrize("store", ["fjall", pytest.param("redb", marks=pytest.mark.full)])
@pytest.mark.parametrize(("queued", "free"), [(0, 20 * MIB), (0, 50 * MIB), (1600, MIB)], ids=["low", "barely-low", "no-reserve"])
def test_after_a_restart_on_a_nearly_full_disk_messages_are_refused_and_none_is_dropped(small_disk, spawn, store, queued, free):
    flags, body = store_flags(store, small_disk / "store"), BODY[: len(BODY) - 1000 * (queued > 0)]
    broker = spawn(arguments=flags, conf="mqtt: {limits: {queued-bytes: 0}}")
    client_id, (publisher, _) = sleeper(broker, "t"), opened(broker)
    for number in range(queued):
        assert publisher.publish("t", b"%04d" % number + body, qos=1).reason == 0
    # The next start would delete a journal whose rows happen to be flushed, and so have up to 19 MiB more than `free`.
    deadline = Deadline("the idle store begins a new journal")
    while file_bytes(small_disk.glob("store/fjall/*.jnl")) > MIB:
        deadline.pause()
    broker.stop()
    filler = fill(small_disk)
    os.truncate(filler, filler.stat().st_size - free)
    broker = spawn(arguments=flags)
    (publisher, _), count, refused_at = opened(broker), queued, math.inf
    # a full store looks for room five times a second, and must not give its reserve to the publisher
    while time.monotonic() < refused_at + 1:
        if reason := publisher.publish("t", b"%04d" % count + body, qos=1).reason:
            assert reason == 0x97
            refused_at = min(refused_at, time.monotonic())
        else:
            count += 1
            assert count < 2500
    assert count > 50
    wire = resumed(broker, V5, client_id)
    assert [int(wire.expect_message().payload[:4]) for _ in range(count)] == list(range(count))
