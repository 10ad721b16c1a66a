# SPDX-License-Identifier: Apache-2.0
"""Many bcrypt logins at once, every other one with a wrong password, beside a connected client that measures its latency."""

import argparse
import collections
import contextlib
import multiprocessing
import re
import statistics
import sys
import tempfile
import time
from multiprocessing.connection import Connection
from pathlib import Path

from auth.deployment import ACCEPTED, BAD_LOGIN, BUSY, Site
from auth.sources import BOTH, Settings
from harness import V5
from harness.transport import Endpoint
from harness.wire import CONNACK, Wire, connect

PASSWORD, STORED = b"correct horse", "$2a$10$MUwLMywGMSIHxtRSAudPne2SWsr5p1ncdpRMv/Q6qI/vH6QjO5uNy"
PROBE_INTERVAL_SECS = 0.005
P99_MAX_MS = 50


def probe(endpoint: Endpoint, parent: Connection) -> None:
    """Sends itself messages until the parent asks for their round trips, in milliseconds."""
    wire = Wire(endpoint, V5)
    wire.connect("probe", username="user0", password=PASSWORD)
    wire.subscribe("probe")
    parent.send("connected")
    round_trips = []
    while not parent.poll(PROBE_INTERVAL_SECS):
        sent = time.monotonic()
        wire.publish("probe")
        wire.expect_message()
        round_trips.append((time.monotonic() - sent) * 1000)
    parent.send(round_trips)


def log_in_at_once(site: Site, count: int) -> list[int]:
    """The reason code of each login. The even ones have the right password."""
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(contextlib.closing(Wire(site.broker, V5))) for _ in range(count)]
        for number, wire in enumerate(wires):
            wire.send(connect(V5, f"c{number}", username=f"user{number}", password=b"wrong" if number % 2 else PASSWORD))
        return [wire.expect(CONNACK).reason for wire in wires]


def memory_mib(site: Site, field: str) -> float:
    status = Path(f"/proc/{site.broker.process.pid}/status").read_text()
    return int(re.findall(rf"{field}:\s+(\d+)", status)[0]) / 1024


def measure(site: Site, count: int) -> bool:
    to_probe, from_parent = multiprocessing.Pipe()
    prober = multiprocessing.Process(target=probe, args=(site.broker.endpoint, from_parent), daemon=True)
    prober.start()
    from_parent.close()
    to_probe.recv()
    before_mib, began = memory_mib(site, "VmRSS"), time.monotonic()
    reasons = log_in_at_once(site, count)
    took = time.monotonic() - began
    to_probe.send("stop")
    round_trips = to_probe.recv()
    prober.join()

    counts, percentiles = collections.Counter(reasons), statistics.quantiles(round_trips, n=100, method="inclusive")
    wrong = sum(reason not in (BAD_LOGIN if number % 2 else ACCEPTED, BUSY) for number, reason in enumerate(reasons))
    print(f"{count} logins answered in {took:.1f} s: {counts[ACCEPTED]} accepted, {counts[BAD_LOGIN]} refused, ", end="")
    print(f"{counts[BUSY]} told to retry, {wrong} wrong answers")
    print(f"broker memory: {before_mib:.1f} MiB before, {memory_mib(site, 'VmHWM'):.1f} MiB at the peak")
    print(f"connected client, {len(round_trips)} round trips: ", end="")
    print(f"p50 {percentiles[49]:.2f} ms, p99 {percentiles[98]:.2f} ms, max {max(round_trips):.2f} ms")
    return wrong == 0 and percentiles[98] < P99_MAX_MS


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/login-storm.sh", description=__doc__)
    parser.add_argument("--logins", type=int, default=2000)
    count = parser.parse_args().logins
    users = {f"user{number}": {"password": STORED} for number in range(count)}
    source = Settings("file", {"users": users, "acl": {"probe": BOTH}})
    default_timeout, options = {"timeout": None}, {"level": "info", "arguments": ["--storage-way=memory"]}
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.closing(Site(Path(directory), source, default_timeout, **options)) as site,
    ):
        return 0 if measure(site, count) else 1


if __name__ == "__main__":
    sys.exit(main())
