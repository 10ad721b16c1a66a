# SPDX-License-Identifier: Apache-2.0
"""Stores in a container: a small `memory-max`, and a node name that changes."""

import contextlib
import os
import re
from pathlib import Path

import pytest

from harness import V5
from harness.servers.redis import Redis, store_flags
from harness.wire import PUBACK, opened, publish

pytestmark = pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles keep nothing")

MEMORY_MAX = 96 << 20


def peak_bytes(broker):
    status = Path(f"/proc/{broker.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+) kB", status).group(1)) * 1024


@pytest.mark.parametrize("way", ["fjall", *(pytest.param(way, marks=pytest.mark.full) for way in ("redb", "redis"))])
def test_a_store_stays_within_memory_max(spawn, tmp_path, way):
    """6 MB of retained messages are rewritten until 150 MB have passed through the store."""
    with contextlib.closing(Redis()) if way == "redis" else contextlib.nullcontext() as redis:
        conf = f"mqtt: {{limits: {{memory-max: {MEMORY_MAX}}}}}"
        settings = {"conf": conf, "level": "info", "arguments": store_flags(way, tmp_path, redis)}
        broker = spawn(**settings)
        client, _ = opened(broker)
        payload = os.urandom(20_000)
        for first in range(0, 7500, 50):
            for number in range(first, first + 50):
                client.send(publish(V5, f"r/{number % 300}", payload, qos=1, pid=number + 1, retain=True))
            assert {client.expect(PUBACK).reason for _ in range(50)} <= {0, 0x10}
        peaks = [peak_bytes(broker)]
        broker.kill()
        broker = spawn(**settings)
        broker.await_line("store is restored", "retained=300")
        peaks.append(peak_bytes(broker))
        broker.stop()
    print(f"{way}: {[peak >> 20 for peak in peaks]} MiB resident")
    assert max(peaks) < MEMORY_MAX


@pytest.mark.parametrize("way", ["redb", "fjall"])
def test_the_store_of_another_name_is_reported_unless_it_is_in_use(spawn, tmp_path, way):
    def start(name):
        return spawn(level="info", arguments=(*store_flags(way, tmp_path / name), f"--node-name={name}"))

    first = start("a")
    assert "another node name" not in start("b").log_tail()
    first.stop()
    start("c").await_line("WARN", "another node name", str(tmp_path / "a"))


def test_the_raft_directory_of_another_name_is_reported(spawn, tmp_path):
    (tmp_path / "data/old/raft").mkdir(parents=True)
    (tmp_path / "data/old/raft/node").write_text("00000000000000a1 3 00000000000000b2\n")
    in_folder = ("env", f"--chdir={tmp_path}")
    broker = spawn(level="info", prefix=in_folder, arguments=("--storage-way=memory", "--node-name=new"))
    broker.await_line("WARN", "Raft directory", "data/old/raft")
