# SPDX-License-Identifier: Apache-2.0
"""A scenario sets up one load and yields its timings. Each module of this package may declare some."""

import dataclasses
import statistics
import time
from collections.abc import Callable, Iterator

from wide.rig import Rig


@dataclasses.dataclass(frozen=True)
class Timing:
    """One row of the table. `job` must not name the size, since the rows of both sizes are joined by it."""

    job: str
    seconds: float
    # For a job that mosquitto cannot do: what the least cost is, and its seconds in the same run.
    floor: tuple[str, float] | None = None


type Run = Callable[[Rig, int], Iterator[Timing]]


@dataclasses.dataclass(frozen=True)
class Scenario:
    name: str
    run: Run
    usual_size: int
    # What the size counts, such as "topics".
    unit: str
    # Whether `run` also works with mosquitto.
    mosquitto: bool


SCENARIOS: dict[str, Scenario] = {}


def scenario(usual_size: int, unit: str, *, mosquitto: bool = False) -> Callable[[Run], Run]:
    """Declares a scenario with its function's name."""

    def declare(run: Run) -> Run:
        name = run.__name__.replace("_", "-")
        SCENARIOS[name] = Scenario(name, run, usual_size, unit, mosquitto)
        return run

    return declare


def elapsed(job: Callable[[], object], repeats: int = 1) -> float:
    """The median time that `job` takes."""
    times = []
    for _ in range(repeats):
        began = time.perf_counter()
        job()
        times.append(time.perf_counter() - began)
    return statistics.median(times)
