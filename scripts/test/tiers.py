# SPDX-License-Identifier: Apache-2.0
"""The tiers, and which share of a job each of them runs."""

import enum

from job import Job


class Tier(enum.Enum):
    """QUICK and REST together run each test of CI once."""

    # Needs only Rust, a C compiler and Python, and no root.
    QUICK = enum.auto()
    REST = enum.auto()
    CI = enum.auto()
    FULL = enum.auto()
    # Has stages of its own, in gate.py.
    GATE = enum.auto()

    def share_of(self, job: Job) -> Job | None:
        if self is Tier.QUICK:
            return job.quick
        return job.rest if self is Tier.REST and job.quick else job
