# SPDX-License-Identifier: Apache-2.0
"""The stored rows of the queues' allowances."""

from pathlib import Path

from harness.backup import corqtt
from harness.servers.redis import store_flags
from harness.traffic.backlog import Consumer, has_only
from harness.waiting import await_fact

# `heir` has three messages of 153 bytes in all from a group's other member. The queue of another row is gone.
VERSION_2 = Path(__file__).with_name("allowances-2.dump")


def test_version_2_is_read_and_no_row_outlives_its_queue(spawn, tmp_path):
    flags = store_flags("fjall", tmp_path)
    corqtt("store", "load", VERSION_2, *flags)
    broker = spawn(arguments=flags, conf="mqtt: {limits: {queued-bytes: 1000}}")
    await_fact(lambda: broker.metric("corqtt_store_queued_max_bytes") == 1000 + 153, "the allowance is in force")
    assert Consumer("heir").resume(broker).drain(broker) == [0, 1, 2]
    await_fact(lambda: has_only(broker, 0), "the queue is gone")
    broker.stop()
    assert b"queue-allowance" not in corqtt("store", "dump", *flags)
