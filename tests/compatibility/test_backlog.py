# SPDX-License-Identifier: Apache-2.0
"""Long queues of each stored format open whole in this build."""

import contextlib

import pytest

from compatibility import backlog
from compatibility.archives import folders_with
from crash.backlog import checked_rows
from harness.redis import Redis, store_flags


@pytest.mark.parametrize("way", ("redb", "fjall", "redis"))
@pytest.mark.parametrize("folder", folders_with(backlog.file_name("redb")), ids=lambda path: path.name)
def test_long_queues_open_whole_and_in_order(folder, way, spawn, tmp_path):
    with contextlib.closing(Redis()) if way == "redis" else contextlib.nullcontext() as redis:
        backlog.unpack(folder, way, tmp_path / "store", redis)
        flags = store_flags(way, tmp_path / "store", redis)
        assert checked_rows(flags)["sessions"] == len(backlog.NAMES)
        broker = spawn(arguments=flags)
        assert list(backlog.drain(broker)) == [list(range(backlog.MESSAGES))] * len(backlog.NAMES)
        broker.stop()
        checked_rows(flags)
