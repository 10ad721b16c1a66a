# SPDX-License-Identifier: Apache-2.0
"""Runs the scenarios, and prints their table in Markdown."""

import argparse
import importlib
import pkgutil
import statistics
from collections import defaultdict

import wide
from harness.broker import binary
from wide.rig import Rig
from wide.scenario import SCENARIOS, Scenario

GROWTH = 10
THIS, PREVIOUS, MOSQUITTO = "corqtt", "previous", "mosquitto"

# The seconds of each round, by job, by broker or floor, and by size.
type Samples = dict[str, dict[str, dict[int, list[float]]]]


def measure(scenario: Scenario, sizes: list[int], flags: argparse.Namespace) -> Samples:
    programs: dict[str, str | None] = {THIS: binary()}
    if flags.previous:
        programs[PREVIOUS] = flags.previous
    if scenario.mosquitto:
        programs[MOSQUITTO] = None
    samples: Samples = defaultdict(lambda: defaultdict(lambda: defaultdict(list)))
    for size in sizes * flags.rounds:
        for name, program in programs.items():
            with Rig(program) as rig:
                for timing in scenario.run(rig, size):
                    samples[timing.job][name][size].append(timing.seconds)
                    if timing.floor and name == THIS:
                        floor, seconds = timing.floor
                        samples[timing.job][floor][size].append(seconds)
    return samples


def duration(seconds: float) -> str:
    scale, unit = (1, "s") if seconds >= 1 else (1e3, "ms") if seconds >= 1e-3 else (1e6, "µs")
    return f"{seconds * scale:.{1 if seconds * scale < 10 else 0}f} {unit}"


def medians(by_size: dict[int, list[float]]) -> str:
    return " / ".join(duration(statistics.median(rounds)) for rounds in by_size.values())


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    for module in pkgutil.iter_modules(wide.__path__):
        importlib.import_module(f"wide.{module.name}")
    parser = argparse.ArgumentParser(prog="scripts/measure.sh wide", description=wide.__doc__)
    parser.add_argument("names", nargs="*", metavar="SCENARIO", choices=SCENARIOS, help=f"all by default: {', '.join(SCENARIOS)}")
    parser.add_argument("--previous", metavar="BINARY", help="the broker of the last release, for a further column")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--usual", action="store_true", help="only the usual size")
    flags = parser.parse_args()
    compared = [THIS, PREVIOUS] if flags.previous else [THIS]
    print_row("Job", "Size", *compared, "mosquitto, or a floor")
    print(f"|---|--:|{'--:|' * len(compared)}---|")
    for name in flags.names or SCENARIOS:
        scenario = SCENARIOS[name]
        sizes = [scenario.usual_size] if flags.usual else [scenario.usual_size, scenario.usual_size * GROWTH]
        size_cell = f"{' / '.join(f'{size:,}' for size in sizes)} {scenario.unit}"
        for job, columns in measure(scenario, sizes, flags).items():
            references = "; ".join(f"{column}: {medians(columns[column])}" for column in columns if column not in compared)
            print_row(job, size_cell, *(medians(columns.get(column, {})) for column in compared), references)


if __name__ == "__main__":
    main()
