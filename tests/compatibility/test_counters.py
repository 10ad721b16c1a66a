# SPDX-License-Identifier: Apache-2.0
"""This build goes on from the totals, the default of `queued-bytes` and the count of starts that a release has stored."""

import json
import shutil

import pytest

from cluster.sessions import HASTY, resumed
from compatibility import counters
from compatibility.archives import each_release, three_nodes, unpack
from harness import V5
from harness.backup import corqtt
from harness.redis import store_flags
from tenants.site import listeners
from tenants.test_totals import await_totals

pytestmark = each_release(counters.ARCHIVE)


@pytest.fixture
def folder(release, tmp_path):
    return unpack(release / counters.ARCHIVE, tmp_path / "nodes")


def test_a_backup_has_the_totals(folder, spawn, tmp_path):
    flags = store_flags("redb", tmp_path / "store")
    corqtt("restore", folder / "backup", *flags)
    await_totals(spawn(arguments=flags, listeners=listeners()), *counters.TOTALS)


def test_the_default_of_queued_bytes_keeps_its_room_and_its_allowance(folder, spawn, small_disk):
    rows = map(json.loads, (folder / "dump").read_text().splitlines())
    (allowance,) = (int(row["value"], 16) for row in rows if row.get("about") == "queue-allowance")
    assert allowance >= sum(map(len, counters.MOVED))
    flags = store_flags("redb", small_disk / "store")
    corqtt("store", "load", folder / "dump", *flags)
    # The stored room is cut to the whole disk. Without it, only the free space would count.
    assert spawn(arguments=flags).metric("corqtt_store_queued_max_bytes") == shutil.disk_usage(small_disk).total // 2 + allowance


@pytest.mark.full
def test_the_nodes_have_their_totals_and_one_pauses_after_its_unfinished_starts(folder):
    with three_nodes(folder, cluster=dict(HASTY), **counters.settings()) as cluster:
        cluster.nodes[2].await_line("it pauses", f"starts={counters.UNFINISHED_STARTS}")
        for node in cluster.nodes:
            await_totals(node, *counters.TOTALS)
        moved = resumed(cluster.nodes[1], V5, "moved")
        assert [moved.expect_message().payload for _ in counters.MOVED] == counters.MOVED
