# SPDX-License-Identifier: Apache-2.0
"""Shared groups whose persistent workers keep up."""

from collections.abc import Iterator

from wide.loads import WINDOW, publishes, work_off
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, scenario

WORKERS, KEYS = 4, 100


@scenario(20_000, "jobs")
def workers(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker({"mqtt": {"shared": {"groups": {"hash-topic": "hash-topic"}}}})
    publisher = rig.client(broker)

    def cost(strategy: str) -> float:
        members = [rig.client(broker, f"{strategy}-{number}", clean=False) for number in range(WORKERS)]
        for member in members:
            member.subscribe(f"$share/{strategy}/{strategy}/#", 1)
        jobs = publishes(f"{strategy}/{number % KEYS}" for number in range(count))
        # the windows of new members have yet to grow
        work_off(publisher, members, jobs[: 8 * WINDOW])
        return cpu_seconds([broker], lambda: work_off(publisher, members, jobs))

    unordered = cost("round-robin")
    yield Timing("CPU: four persistent workers, with `hash-topic`", cost("hash-topic"), ("`round-robin`", unordered))
