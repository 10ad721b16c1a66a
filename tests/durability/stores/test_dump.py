# SPDX-License-Identifier: Apache-2.0
"""`corqtt store dump` and `load`: a session moves from one engine to the other, whole or not at all."""

import os
import subprocess

import pytest

from harness import DEADLINE, V5, unique
from harness.broker import binary
from harness.servers.redis import store_flags
from harness.wire import opened, persistent


def store(*arguments):
    command = [binary(), "store", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE, check=False)


def test_a_dump_is_loaded_whole_or_not_at_all(spawn, tmp_path):
    if os.environ.get("CORQTT_TEST_DOUBLES"):
        pytest.skip("the doubles keep nothing")
    before, after = store_flags("redb", tmp_path / "before"), store_flags("fjall", tmp_path / "after")
    broker, name = spawn(arguments=before), unique("s")
    client, _ = opened(broker, V5, name, **persistent(V5))
    client.subscribe(unique("t/"), 1)
    broker.stop()
    dumped = store("dump", *before)
    assert dumped.returncode == 0, dumped.stderr
    lines = dumped.stdout.splitlines(keepends=True)
    dump = tmp_path / "dump"

    dump.write_text("".join(lines[:-1]))
    refused = store("load", dump, *after)
    assert refused.returncode == 1
    assert "the dump is cut off" in refused.stderr

    dump.write_text(dumped.stdout)
    loaded = store("load", dump, *after)
    assert loaded.returncode == 0, loaded.stderr
    assert loaded.stdout == f"{len(lines) - 2} rows loaded\n"
    _, connack = opened(spawn(arguments=after), V5, name, **persistent(V5))
    assert connack.resumed
