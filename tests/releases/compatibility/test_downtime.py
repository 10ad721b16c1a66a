# SPDX-License-Identifier: Apache-2.0
"""A reboot and a downtime that a release has noted still age its queues."""

import time

import pytest

from harness import V5
from harness.faults.clock import DAY
from harness.releases.archives import RELEASE_0_5, RELEASE_0_6, each_release, unpack
from harness.servers.redis import store_flags
from harness.sessions import resumed
from releases.compatibility import downtime


@pytest.mark.parametrize("store", downtime.STORES)
@each_release(downtime.ARCHIVE, RELEASE_0_5, RELEASE_0_6)
def test_a_queued_message_expires_at_its_true_time(release, store, spawn, tmp_path):
    flags = store_flags("redb", unpack(release / downtime.ARCHIVE, tmp_path / "stores") / store)
    message = resumed(spawn(arguments=flags), V5, "device").expect_message()
    assert time.time() + message.properties["message_expiry"] == pytest.approx(int(message.payload), abs=DAY)
