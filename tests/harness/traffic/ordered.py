# SPDX-License-Identifier: Apache-2.0
"""Ordered groups, and the order of each key's jobs."""

from harness.traffic.crew import Crew

KEYS = 20
# It takes several groups to have a home on each of three nodes.
GROUPS = [f"ordered{number}" for number in range(6)]
SETTINGS = {"mqtt": {"shared": {"groups": dict.fromkeys(GROUPS, "hash-topic")}}}


def key(number: int) -> int:
    return number % KEYS


def assert_in_order(crew: Crew, accepted: list[int]) -> None:
    """Only a job that is repeated may follow a later one."""
    first_done = list(dict.fromkeys(crew.done))
    assert sorted(first_done, key=key) == sorted(accepted, key=key)
