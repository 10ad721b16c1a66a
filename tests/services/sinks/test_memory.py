# SPDX-License-Identifier: Apache-2.0
"""A sink under a small `memory-max`."""

import json

import pytest

from harness.broker import resident_bytes
from harness.outputs.sinks import flood
from harness.servers.redis import store_flags

MIB = 1 << 20


@pytest.mark.full
def test_rows_that_are_many_times_their_messages_stay_within_it(start, new_table, tmp_path):
    table = new_table("n int, note text")
    sink = table.sink({"n": "item", "note": "payload.note"}, each="payload.items")
    site = start(sink, more={"mqtt": {"limits": {"memory-max": "64MiB"}}}, arguments=store_flags("fjall", tmp_path / "store"))
    site.await_connected()
    before = resident_bytes(site.broker.process.pid, "VmHWM")
    # each message has 1.5 kB, and its rows 250 kB
    flood(site.broker, [json.dumps({"note": "x" * 1000, "items": [0] * 250}, separators=(",", ":")).encode()] * 400)
    site.drain()
    assert (table.count(), site.letters()) == (400 * 250, [])
    assert resident_bytes(site.broker.process.pid, "VmHWM") - before < 24 * MIB
