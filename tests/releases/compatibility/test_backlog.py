# SPDX-License-Identifier: Apache-2.0
"""Long queues and outboxes of each stored format open whole in this build."""

import pytest

from harness.releases import backlog
from harness.releases.archives import RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release, unpack
from harness.servers.redis import store_flags
from harness.sessions import await_held
from harness.traffic.backlog import Consumer, checked_rows
from releases.compatibility import outbox


@pytest.mark.parametrize("way", ("redb", "fjall", "redis"))
@each_release(backlog.file_name("redb"), RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_long_queues_open_whole_and_in_order(release, way, spawn, tmp_path):
    with outbox.redis_for(way) as redis:
        backlog.unpack(release, way, tmp_path / "store", redis)
        flags = store_flags(way, tmp_path / "store", redis)
        assert checked_rows(flags)["sessions"] == len(backlog.NAMES)
        broker = spawn(arguments=flags)
        assert list(backlog.drain(broker)) == [list(range(backlog.MESSAGES))] * len(backlog.NAMES)
        broker.stop()
        checked_rows(flags)


@pytest.mark.parametrize("way", ("fjall", *(pytest.param(way, marks=pytest.mark.full) for way in ("redb", "redis"))))
@each_release(outbox.file_name("fjall"), RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_a_long_outbox_is_delivered_whole_and_in_order(release, way, tmp_path):
    with outbox.running(unpack(release / outbox.file_name(way), tmp_path / "nodes"), way) as cluster:
        await_held(cluster.nodes[0], [])
        assert Consumer(outbox.SESSION).resume(cluster.nodes[2]).drain(cluster.nodes[2]) == list(range(backlog.MESSAGES))
