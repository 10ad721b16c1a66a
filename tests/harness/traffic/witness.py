# SPDX-License-Identifier: Apache-2.0
"""A well-behaved client, which notes how the broker serves it meanwhile."""

import contextlib
import threading
import time

from harness import DEADLINE, V5, V311, unique
from harness.wire import PUBACK, PUBLISH, Wire, ack, publish


class Witness(threading.Thread):
    """A client that publishes to itself, one message at a time, and another that comes anew each time.

    `served` counts round trips, `met` newcomers; `worst` is the longest round trip, `faults` what went wrong.
    """

    PAUSE = 0.02

    def __init__(self, target, *, newcomers=True):
        super().__init__(daemon=True)
        self.target = target
        self.newcomers = newcomers
        self.over = threading.Event()
        self.served = self.met = 0
        self.worst = 0.0
        self.faults = []
        self.topic = unique("witness/")
        self.wire = Wire(target, V5)
        self.wire.connect(keep_alive=0)
        self.wire.subscribe(self.topic, 1)

    def run(self):
        # the pause is the client's pace, nothing waits for it
        while not self.over.wait(self.PAUSE):
            try:
                began = time.monotonic()
                self._round_trip()
                self.worst = max(self.worst, time.monotonic() - began)
                if self.newcomers and self.served % 5 == 0:
                    self._newcomer()
            except (AssertionError, OSError) as wrong:
                self.faults.append(f"after {self.served} round trips, {self.met} newcomers: {wrong}")
                return

    def _round_trip(self):
        self.served += 1
        payload = str(self.served).encode()
        self.wire.send(publish(V5, self.topic, payload, qos=1, pid=1))
        wanted = {PUBACK, PUBLISH}
        while wanted:
            found = self.wire.receive()
            assert found is not None, "the well-behaved client was closed"
            assert found.kind in wanted, f"the well-behaved client got {found}"
            wanted.discard(found.kind)
            if found.kind == PUBLISH:
                assert found.payload == payload, f"wanted {payload}, got {found.payload}"
                self.wire.send(ack(PUBACK, found.pid))
            else:
                assert found.reason < 0x80, f"its publish was refused with {found.reason:#x}"

    def _newcomer(self):
        wire = Wire(self.target, V311)
        try:
            wire.connect()
            wire.expect_alive()
            self.met += 1
        finally:
            wire.close()

    def end(self):
        self.over.set()
        self.join(DEADLINE * 3)
        assert not self.is_alive(), "the well-behaved client waits for ever"
        self.wire.close()


@contextlib.contextmanager
def witnessed(target, *, newcomers=True):
    """A well-behaved client during the block."""
    witness = Witness(target, newcomers=newcomers)
    witness.start()
    try:
        yield witness
    finally:
        witness.end()
