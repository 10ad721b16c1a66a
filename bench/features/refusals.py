# SPDX-License-Identifier: Apache-2.0
"""For each kind of output, how long a run of bad messages holds up the good ones, beside as many good ones sent singly."""

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from features.outputs import print_figures
from harness import Deadline, unique
from harness.figure import Figure, Figures
from harness.outputs import refusing
from harness.outputs.cases import KINDS
from harness.outputs.refusing import BAD, GOOD, LIMIT
from harness.outputs.site import OutputSite
from harness.servers.databases import Postgres
from harness.servers.kafka import Kafka

BEHIND = 110
RATIO_MAX = 3
DRAIN_SECONDS = 900


def drain(output: refusing.Refusing, bad: int, good: int, blocks: dict | None = None) -> float:
    """The seconds that a backlog takes. They begin with its first message, since an output pauses between its attempts."""
    # a site prints its log when it ends
    with output, tempfile.TemporaryDirectory() as directory, contextlib.redirect_stdout(None):
        output.take(LIMIT)
        with OutputSite(Path(directory), 1, output, blocks=blocks) as site:
            site.publish(bad, size=BAD)
            keys = site.publish(good, size=GOOD)
            site.until(lambda: site.total(output, "count") >= bad + good, "all wait")
            waiting, deadline = site.total(output, "count"), Deadline("the queue drains", DRAIN_SECONDS)
            output.open(site)
            began = time.monotonic()
            while left := site.total(output, "count"):
                began = time.monotonic() if left == waiting else began
                deadline.pause()
            seconds = time.monotonic() - began
            output.await_keys(keys)
            return seconds


def timed(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def with_keys(output: refusing.Refusing, keys: dict) -> refusing.Refusing:
    output.keys |= keys
    return output


def sink(count: int) -> tuple[float, float]:
    """A sink always batches, so the database commits the single rows by itself."""
    with contextlib.closing(Postgres()) as server, tempfile.TemporaryDirectory() as directory:
        server.sql("CREATE TABLE singly (payload text)")
        script = "INSERT INTO singly VALUES ('good');\n" * count
        singly = timed(lambda: server.sql(script))
        return drain(refusing.Sink(server, Path(directory)), count, BEHIND), singly


def bridge(count: int) -> tuple[float, float]:
    return drain(refusing.Bridge(), count, BEHIND), drain(with_keys(refusing.Bridge(), {"max-inflight": 1}), 0, count)


def webhook(count: int) -> tuple[float, float]:
    return drain(refusing.Webhook(), count, BEHIND), drain(with_keys(refusing.Webhook(), {"batch": 1}), 0, count)


def kafka(count: int) -> tuple[float, float]:
    """The broker always batches, so kcat sends the single records."""
    with contextlib.closing(Kafka()) as server:
        server.create(topic := unique("singly"))
        options = ["-Xbatch.num.messages=1", "-Xmax.in.flight=1", "-Xlinger.ms=0"]
        command = ["kcat", "-P", "-b", server.address(), "-t", topic, *options]
        singly = timed(lambda: subprocess.run(command, input=b"good\n" * count, check=True))
        return drain(refusing.Kafka(server), count, BEHIND), singly


def group(count: int) -> tuple[float, float]:
    one_by_one = {"mqtt": {"shared": {"windows": {"workers": 1}}}}
    return drain(refusing.Group(), count, BEHIND), drain(refusing.Group(), 0, count, one_by_one)


def figures(asked: argparse.Namespace) -> Figures:
    for run in (sink, bridge, webhook, kafka, group):
        if run.__name__ in (asked.only or KINDS):
            run_seconds, singly = map(statistics.median, zip(*(run(asked.messages) for _ in range(asked.rounds)), strict=True))
            what = f"{run.__name__}: {run_seconds:.1f} s behind the run, to {singly:.1f} s singly"
            yield Figure(what, run_seconds / singly, "<", RATIO_MAX)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh refusals", description=__doc__)
    parser.add_argument("--only", choices=KINDS, action="append")
    parser.add_argument("--messages", type=int, default=20_000, help="of the run (20000)")
    parser.add_argument("--rounds", type=int, default=1, help="medians are shown (1)")
    return 0 if print_figures(figures(parser.parse_args())) else 1


if __name__ == "__main__":
    sys.exit(main())
