# SPDX-License-Identifier: Apache-2.0
"""Runs a cluster of real processes with every feature on, under a seeded schedule of overlapping faults. Needs root."""

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from durability.soak.faults import FAULTS
from durability.soak.run import Plan, Soak
from harness.broker import TARGET
from harness.faults.clock import FAKETIME


def parse_plan():
    parser = argparse.ArgumentParser(
        prog="scripts/soak.sh",
        description=__doc__,
        epilog=f"faults: {', '.join(FAULTS)}. The cluster begins with the latest release, unless CORQTT_PREVIOUS_BIN is empty.",
    )
    flag = parser.add_argument
    flag("--minutes", type=float, default=10, help="during which faults begin (10)")
    flag("--seed", type=int, default=random.randrange(1 << 20), help="draws the faults; default: a random one")
    flag("--nodes", type=int, choices=(3, 5), default=Plan.nodes, help="at first; one more may join (3)")
    flag("--store", choices=("fjall", "redb"), default=Plan.store)
    flag("--shards", type=int, default=Plan.shards, help="of each node (2)")
    flag("--replicas", type=int, choices=(1, 3), default=Plan.replicas, help="copies of each store (3)")
    flag("--only", metavar="WORD,...", default="", help="faults whose names have one of these words")
    asked = vars(parser.parse_args())
    words = asked.pop("only").split(",")
    faults = tuple(name for name in FAULTS if any(word in name for word in words))
    if not set(faults) - {"upgrade", "add-node", "remove-node"} and not {"add-node", "remove-node"} <= set(faults):
        parser.error("--only names no fault that can be repeated")
    if os.geteuid() != 0:
        parser.error("network namespaces and small disks need root")
    if not Path(FAKETIME).exists():
        parser.error(f"{FAKETIME} is missing; install libfaketime")
    previous = os.environ.get("CORQTT_PREVIOUS_BIN") if "upgrade" in faults else None
    return Plan(seconds=asked.pop("minutes") * 60, faults=faults, previous=previous and Path(previous).resolve(), **asked)


def main():
    plan = parse_plan()
    # unwinds, so that no namespace or mount is left
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix=f"soak-{plan.seed}-", dir=TARGET))
    print(f"the schedule and the logs are in {directory}", flush=True)
    soak = Soak(plan, directory)
    print(soak.run(), end="")
    if soak.findings:
        sys.exit(1)
    shutil.rmtree(directory)


main()
