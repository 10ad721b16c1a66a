# SPDX-License-Identifier: Apache-2.0
"""What large messages leave in the broker's memory."""

import contextlib
import mmap
import os
from pathlib import Path

from harness import Deadline
from harness.broker import resident_bytes
from harness.wire import opened

KIB = 1024
# A spare buffer serves only packets of about its size, so each of these leaves one.
SIZES = (300 * KIB, 450 * KIB, 650 * KIB, 1000 * KIB)


def page_faults(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[7])


def test_buffers_are_reused_and_freed_when_the_messages_end(spawn):
    broker = spawn(shards=2, level="info")
    pid, rounds = broker.process.pid, 10
    with contextlib.closing(opened(broker)[0]) as publisher, contextlib.closing(opened(broker)[0]) as subscriber:
        subscriber.subscribe("camera")

        def pass_on_each_size():
            for size in SIZES:
                publisher.publish("camera", payload := os.urandom(size))
                # no diff of megabytes
                is_intact = subscriber.expect_message().payload == payload
                assert is_intact

        pass_on_each_size()
        before = page_faults(pid)
        for _ in range(rounds):
            pass_on_each_size()
        assert page_faults(pid) - before < rounds * sum(SIZES) // mmap.PAGESIZE // 2
        busy_bytes, deadline = resident_bytes(pid, "RssAnon"), Deadline("the spare buffers are freed")
        while resident_bytes(pid, "RssAnon") > busy_bytes - sum(SIZES) // 2:
            deadline.pause()
