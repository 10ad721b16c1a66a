# SPDX-License-Identifier: Apache-2.0
"""Shared groups whose persistent workers keep up."""

import itertools
import select
from collections.abc import Iterator, Sequence

from harness.wire import PUBACK, PUBLISH, Wire, ack
from wide.loads import WINDOW, publishes
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, scenario

WORKERS, KEYS = 4, 100
STALL_SECONDS = 30


def work_off(publisher: Wire, workers: Sequence[Wire], packets: Sequence[bytes]) -> None:
    """The workers acknowledge each job as it comes. Returns when all are done, and the publisher has had its PUBACKs."""
    by_socket = {wire.socket: wire for wire in (publisher, *workers)}
    for window in itertools.batched(packets, WINDOW, strict=False):
        publisher.send(*window)
        left = 2 * len(window)
        while left:
            readable = select.select(by_socket, [], [], STALL_SECONDS)[0]
            assert readable, "the jobs have stalled"
            for wire in map(by_socket.__getitem__, readable):
                found = [wire.receive()]
                while wire.buffered():
                    found.append(wire.receive())
                left -= len(found)
                if wire is not publisher:
                    wire.send(*(ack(PUBACK, job.pid) for job in found if job.kind == PUBLISH))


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
