# SPDX-License-Identifier: Apache-2.0
"""CONNACK after a Clean Start waits until the stored session's end is durable. Random kills rarely hit that instant."""

import pytest

from harness import V5, V311
from harness.servers.redis import store_flags
from harness.wire import Wire, connect, persistent


@pytest.mark.parametrize("version", [V311, V5])
def test_a_clean_start_gets_no_connack_before_the_former_session_has_ended(spawn, tmp_path, version):
    flags = store_flags("redb", tmp_path / "store")
    broker = spawn(arguments=flags, env={"CORQTT_CRASH_AT": "connack:2"})
    former = Wire(broker, version)
    former.connect("device", **persistent(version))
    # the new session is not stored, so only the end of the former one can make this CONNECT reach the step
    clean = Wire(broker, version)
    clean.send(connect(version, "device"))
    clean.expect_closed()
    broker.wait()
    assert not Wire(spawn(arguments=flags), version).connect("device", **persistent(version)).resumed
