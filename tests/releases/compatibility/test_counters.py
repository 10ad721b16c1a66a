# SPDX-License-Identifier: Apache-2.0
"""This build goes on from the totals, the allowance of `queued-bytes` and the count of starts that a release has stored."""

import json

import pytest

from harness import V5
from harness.backup import corqtt
from harness.releases.archives import RELEASE_0_5, RELEASE_0_6, each_release, releases_with, three_nodes, unpack
from harness.servers.redis import store_flags
from harness.sessions import HASTY, payloads_so_far, resumed
from harness.tenants import await_totals, listeners
from harness.traffic.backlog import has_only
from harness.waiting import await_fact
from harness.wire import opened
from releases.compatibility import counters

# 0.5.0 stored only the store's allowance, which matters only when the queues exceed the limit.
WITH_QUEUE_ALLOWANCES = [release for release in releases_with(counters.ARCHIVE) if release != RELEASE_0_5]


@pytest.fixture
def folder(release, tmp_path):
    return unpack(release / counters.ARCHIVE, tmp_path / "nodes")


@each_release(counters.ARCHIVE, RELEASE_0_5, RELEASE_0_6)
def test_a_backup_has_the_totals(folder, spawn, tmp_path):
    flags = store_flags("redb", tmp_path / "store")
    corqtt("restore", folder / "backup", *flags)
    await_totals(spawn(arguments=flags, listeners=listeners()), *counters.TOTALS)


@each_release(counters.ARCHIVE, *WITH_QUEUE_ALLOWANCES)
def test_a_queue_that_had_moved_is_whole_under_a_lower_limit(release, folder, spawn, tmp_path):
    rows = map(json.loads, (folder / "dump").read_text().splitlines())
    (allowance,) = (int(row["value"], 16) for row in rows if row.get("about") == "queue-allowance")
    assert allowance >= sum(map(len, counters.MOVED))
    flags = store_flags("redb", tmp_path / "store")
    corqtt("store", "load", folder / "dump", *flags)
    broker = spawn(arguments=flags, listeners=listeners(), conf=f"mqtt: {{limits: {{queued-bytes: {allowance // 2}}}}}")
    # a move adds no room, so a queue with an allowance of its own is full at `queued-bytes`
    numbers = () if release in WITH_QUEUE_ALLOWANCES else (50, 51)
    (publisher, _), more = opened(broker), [b"%04000d" % number for number in numbers]
    for payload in more:
        assert publisher.publish("moved", payload, qos=1).reason == 0
    await_fact(lambda: has_only(broker, len(counters.MOVED) + len(more)), "the store has all messages")
    assert broker.metric("corqtt_store_queued_bytes") < broker.metric("corqtt_store_queued_max_bytes")
    assert payloads_so_far(resumed(broker, V5, "moved"), publisher, "moved", 1) == counters.MOVED + more


@each_release(counters.ARCHIVE, RELEASE_0_6, among=WITH_QUEUE_ALLOWANCES)
def test_a_queue_that_had_moved_keeps_its_allowance(folder, spawn, tmp_path):
    flags, limit = store_flags("redb", tmp_path / "store"), 10_000_000
    corqtt("store", "load", folder / "dump", *flags)
    broker = spawn(arguments=flags, listeners=listeners(), conf=f"mqtt: {{limits: {{queued-bytes: {limit}}}}}")
    wanted = limit + sum(map(len, counters.MOVED))
    await_fact(lambda: broker.metric("corqtt_store_queued_max_bytes") >= wanted, "the allowance is in force")


@pytest.mark.full
@each_release(counters.ARCHIVE)
def test_the_nodes_have_their_totals_and_one_pauses_after_its_unfinished_starts(folder):
    with three_nodes(folder, cluster=dict(HASTY), **counters.settings()) as cluster:
        cluster.nodes[2].await_line("it pauses", f"starts={counters.UNFINISHED_STARTS}")
        for node in cluster.nodes:
            await_totals(node, *counters.TOTALS)
        moved = resumed(cluster.nodes[1], V5, "moved")
        assert [moved.expect_message().payload for _ in counters.MOVED] == counters.MOVED
