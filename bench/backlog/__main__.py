# SPDX-License-Identifier: Apache-2.0
"""Backlogs far larger than memory-max; `scripts/measure.sh backlog` runs it, and docs/benchmarks.md has the method."""

import argparse
import os
import signal
import sys
from pathlib import Path

from harness.broker import TARGET, binary

from . import groups, scenarios
from .table import Table
from .testbed import MEMORY_MAX_MIB, Testbed, default_store, limits

SCENARIOS = scenarios.SCENARIOS | groups.SCENARIOS


def names(text: str) -> list[str]:
    if unknown := [name for name in text.split(",") if name not in SCENARIOS]:
        raise argparse.ArgumentTypeError(f"there is no scenario {unknown[0]!r}; choose from {', '.join(SCENARIOS)}")
    return text.split(",")


def positive(text: str) -> float:
    if not float(text) > 0:
        raise argparse.ArgumentTypeError("must be greater than 0")
    return float(text)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh backlog",
        description=__doc__,
        epilog="The exit status is 1 if a message is lost, damaged or out of order, or if a scenario cannot finish.",
        allow_abbrev=False,
    )
    flag = parser.add_argument
    flag("--broker", metavar="BINARY", help="the broker (CORQTT_BIN, or a release build)")
    flag("--previous", type=Path, metavar="PATH", help="the absolute path of a release for group-windows to compare with (none)")
    flag("--storage-way", choices=("fjall", "redb", "redis"), help="the store (the broker's default)")
    flag("--gigabytes", type=positive, default=25, help="the size of fleet, and the most for fill and outbox (25)")
    flag("--only", type=names, default=list(SCENARIOS), metavar="NAME,...", help=f"some of {', '.join(SCENARIOS)}")
    flag("--scale", type=positive, default=1, help="multiplies the number of messages, but not of sessions (1)")
    flag("--shards", type=int, help="of each broker (1, or one for each of --cpus)")
    flag("--cpus", metavar="LIST", help="the CPUs that each broker pins its shards to (none)")
    flag("--stall", type=positive, default=120, metavar="SECONDS", help="a step fails after so long without progress (120)")
    asked = parser.parse_args()
    # the script has made the path absolute, unless the flag and its value are two words
    if asked.broker and "--broker" in sys.argv:
        parser.error("write --broker=BINARY")
    return asked


def main() -> None:
    asked = parse()
    # unwinding ends the brokers and removes their stores
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    os.environ["CORQTT_BIN"] = os.path.abspath(binary())
    TARGET.mkdir(exist_ok=True)
    asked.storage_way = asked.storage_way or default_store()
    known_limits = limits()
    print(f"{binary()}: {asked.storage_way}, memory-max {MEMORY_MAX_MIB} MiB, scale {asked.scale:g}")
    if "queued-bytes" not in known_limits:
        print("This broker has no mqtt.limits.queued-bytes, so that key is left out.")
    table = Table()
    for name in asked.only:
        table.begin(name)
        try:
            with Testbed(asked, known_limits, table) as testbed:
                SCENARIOS[name](testbed)
        # the harness raises AssertionError when a deadline passes
        except (AssertionError, OSError, RuntimeError) as error:
            summary, _, details = str(error).partition("\n")
            table.check("Runs to its end", summary, "no error", False)
            if details:
                print(details, file=sys.stderr)
    print(f"\n{table.summary()}")
    sys.exit(table.has_failed())


if __name__ == "__main__":
    main()
