# SPDX-License-Identifier: Apache-2.0
"""The longest silences when one of three nodes fails; `scripts/measure.sh cluster failover` runs it."""

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

from harness.broker import TARGET
from harness.faults.failover import FAULTS, ROLES, Silences, fail_over, three_nodes
from harness.figure import Figure

# in seconds: the subscribers of a follower and of the leader, and the publishers
GOALS = {"killed": (3, 4.5, 0.5), "killed under the unit": (1, 2.5, 0.5), "frozen": (3, 4.5, 0.5), "hung disk": (10, 10, 1.5)}


def measure(fault: str, role: str) -> Silences:
    with tempfile.TemporaryDirectory(dir=TARGET) as directory, three_nodes(Path(directory)) as cluster:
        return fail_over(cluster, ROLES[role](cluster), fault)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster failover", description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=5, help="of which the median counts (5)")
    parser.add_argument("--only", choices=FAULTS, action="append", help="this fault; may be repeated")
    asked = parser.parse_args()
    holds = True
    for fault in asked.only or FAULTS:
        for role, goal in zip(ROLES, GOALS[fault], strict=False):
            runs = [measure(fault, role) for _ in range(asked.runs)]
            for figure in (
                Figure(f"{fault}, {role}: subscribers (s)", statistics.median(run.subscribers for run in runs), "<", goal),
                Figure(f"{fault}, {role}: publisher (s)", statistics.median(run.publisher for run in runs), "<", GOALS[fault][-1]),
            ):
                holds &= figure.holds
                print(figure, flush=True)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
