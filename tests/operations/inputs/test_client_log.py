# SPDX-License-Identifier: Apache-2.0
"""What the log says about clients, at its default level."""

import re
import time

from harness import V5
from harness.command_line import until
from harness.transport import LOOPBACK


def test_whom_the_broker_disconnects_is_logged_with_the_reason(spawn, wire):
    broker = spawn(level="info")
    for name, keep_alive in (("twice", 60), ("twice", 60), ("silent", 1)):
        wire(V5, broker).connect(name, keep_alive=keep_alive)
    rude = wire(V5, broker)
    rude.connect("rude")
    rude.send(b"\0\0")
    for name, reason in (("twice", "took its client id over"), ("silent", "keep-alive"), ("rude", "malformed")):
        broker.await_line("INFO", "client disconnected", f"client={name}", f"remote={LOOPBACK}:", reason)


def test_disconnects_are_logged_at_a_bounded_rate_and_all_are_counted(spawn, wire):
    broker = spawn(level="info")
    began = time.monotonic()
    for _ in range(101):
        wire(V5, broker).connect("same")

    def counts():
        log = "".join(list(broker.lines))
        return log.count("client disconnected"), sum(map(int, re.findall(r"more clients disconnected times=(\d+)", log)))

    elapsed = time.monotonic() - began
    until(lambda: sum(counts()) == 100, "every disconnect has a line or is counted")
    assert counts()[0] <= 10 * (elapsed + 3)


def test_health_probes_are_not_logged(spawn, wire):
    broker = spawn(level="info", shards=1)
    for _ in range(5):
        wire(V5, broker).reset()
        wire(V5, broker).close()
    last = wire(V5, broker)
    last.connect("last")
    last.send(b"\0\0")
    broker.await_line("client=last")
    assert "connection refused" not in "".join(list(broker.lines))
