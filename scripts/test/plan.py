# SPDX-License-Identifier: Apache-2.0
"""From the names of stages to the jobs of a run, with the set-up that they need."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

import tools
from gate import GATE
from job import Job, Load, Package
from parts import is_in
from stages import STAGES
from tiers import Tier

SETUP = "set-up"


@dataclass
class Step:
    """A job, its stage, and the names of the jobs that must have succeeded before it starts."""

    job: Job
    stage: str
    after: list[str] = field(default_factory=list)


def plan(stages: Sequence[str], tier: Tier, part: str | None, done: Collection[str]) -> list[Step]:
    """Each job once, in the order in which they may start. `done` names set-up jobs to leave out."""
    steps: dict[str, Step] = {}
    missing: dict[Package, list[Step]] = {}

    def add(job: Job, stage: str) -> None:
        if job.name in steps:
            if steps[job.name].job.command != job.command:
                raise ValueError(f"two different jobs are named {job.name}")
            return
        step = steps[job.name] = Step(job, stage)
        for need in job.needs:
            if isinstance(need, Package):
                if not need.is_installed():
                    missing.setdefault(need, []).append(step)
            elif need.name not in done:
                add(need, SETUP)
                step.after.append(need.name)

    for stage in stages:
        for job in map(tier.share_of, GATE[stage] if tier is Tier.GATE else STAGES[stage](tier is Tier.FULL)):
            if job and (part is None or is_in(part, stage, job.name)):
                add(job, stage)
    if tools.BROKER.name in steps and steps.pop(tools.UNIT_TESTS.name, None):
        steps[tools.BROKER.name].job = tools.BROKER_AND_UNIT_TESTS
        for step in steps.values():
            step.after = [tools.BROKER.name if name == tools.UNIT_TESTS.name else name for name in step.after]
    if missing:
        apt = tools.apt(list(missing))
        add(apt, SETUP)
        for waiting in missing.values():
            for step in waiting:
                step.after.append(apt.name)
    put_checks_first(steps)
    # A build that tests wait for goes before the linters, which also use the compiler.
    return sorted(steps.values(), key=lambda step: (step.job.load, step.stage != SETUP))


def put_checks_first(steps: Mapping[str, Step]) -> None:
    """Makes each step wait for the checks, except the set-up that those need."""
    checks = [name for name, step in steps.items() if step.job.load is Load.CHECK and not step.job.skip]
    first = list(checks)
    # The list grows while it is read, until it has the needs of the needs.
    for name in first:
        first += steps[name].after
    for name in steps.keys() - first:
        steps[name].after += checks
