# SPDX-License-Identifier: Apache-2.0
"""A worker that begins a QoS 2 job at its PUBREL, as Paho for Java does with MQTT 3."""

import itertools
import select
from collections.abc import Callable, Container

import pytest

from harness import V311, Deadline, unique
from harness.site import Site
from harness.wire import PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, Wire, ack, opened, persistent, publish
from services.groups.test_failures import DECLARED, IN_A_ROW, SCATTERED, Start, count_letters, has_letters, letters, reopen
from services.groups.test_operators import await_group, node_count, numbers, start

__all__ = ["node_count", "start"]


class Worker:
    """Keeps what it has received through its crashes, and resumes on the next node. A crash loses its unsent answers."""

    def __init__(self, site: Site, fatal: Container[int]) -> None:
        self.site, self.fatal, self.id = site, fatal, unique("paho")
        self.done: list[int] = []
        self.crashes = 0
        self.unreleased: dict[int, int] = {}
        self._places = itertools.cycle(site.places)
        self.resume()
        self.wire.subscribe(site.crew.filter, 2, amid_traffic=True)

    def resume(self) -> None:
        self.wire = opened(self.site.nodes[next(self._places)], V311, self.id, **persistent(V311))[0]

    def work(self) -> None:
        answers = []
        while self.wire.buffered() or select.select([self.wire.socket], [], [], 0 if answers else 0.005)[0]:
            packet = self.wire.receive()
            if packet.kind == PUBLISH:
                # [MQTT-4.3.3-2] until its PUBREL, a packet id stands for the first message that had it
                self.unreleased.setdefault(packet.pid, int(packet.payload.split()[0]))
                answers.append(ack(PUBREC, packet.pid))
                continue
            assert packet.kind == PUBREL
            if self.unreleased.get(packet.pid, -1) in self.fatal:
                self.crashes += 1
                self.wire.close()
                return self.resume()
            if packet.pid in self.unreleased:
                self.done.append(self.unreleased.pop(packet.pid))
            answers.append(ack(PUBCOMP, packet.pid))
        return self.wire.send(*answers)

    def close(self) -> None:
        self.wire.close()


def work_until(workers: list[Worker], fact: Callable[[], object], seconds: float = 30) -> None:
    deadline = Deadline("", seconds)
    while not fact():
        deadline.what = f"the workers finish; done and crashes: {[(len(each.done), each.crashes) for each in workers]}"
        deadline.left()
        for worker in workers:
            worker.work()


@pytest.mark.parametrize(
    ("strategy", "count", "fatal"),
    [
        pytest.param("round-robin", 40, {10, 11}, id="few"),
        pytest.param("sticky", 40, {10, 11}, id="in-one-key", marks=pytest.mark.full),
        pytest.param("round-robin", 10_000, SCATTERED, id="scattered", marks=pytest.mark.full),
        pytest.param("round-robin", 10_000, IN_A_ROW, id="in-a-row", marks=pytest.mark.full),
        pytest.param("sticky", 10_000, IN_A_ROW, id="in-a-row-in-one-key", marks=pytest.mark.full),
    ],
)
def test_exactly_the_fatal_jobs_become_dead_letters(start: Start, closing, strategy: str, count: int, fatal: set[int]) -> None:
    site = start(DECLARED | {"max-attempts": 3, "strategy": strategy})
    site.crew.publish(count, qos=2)
    workers = [closing(Worker(site, fatal)) for _ in range(2)]
    work_until(workers, lambda: sum(len(worker.done) for worker in workers) >= count - len(fatal), 180)
    work_until(workers, has_letters(site, len(fatal)))
    # the workers no longer crash, and complete what they hold
    later = site.crew.publish(5, qos=2)
    work_until(workers, lambda: set(later) <= {number for worker in workers for number in worker.done})
    await_group(site, backlog=0, held=0)
    assert sorted(numbers(letters(site, len(fatal)))) == sorted(fatal)
    assert sorted(number for worker in workers for number in worker.done) == sorted(set(site.crew.accepted) - fatal)


@pytest.mark.full
def test_a_job_keeps_its_message_and_its_attempts_through_a_kill_after_its_pubrec(start: Start, closing) -> None:
    site = start(DECLARED | {"max-attempts": 6})
    site.crew.publish(1, qos=2, padding=100_000)
    worker = closing(Worker(site, {0}))
    work_until([worker], lambda: worker.crashes == 3)
    site.restart("kill")
    reopen(site)
    worker.close()
    worker.resume()
    assert count_letters(site) == 0
    work_until([worker], has_letters(site, 1))
    (letter,) = letters(site, 1)
    assert (numbers([letter]), letter["reason"], worker.crashes) == ([0], "max-attempts: it came back 6 times", 6)


def use_packet_ids(wire: Wire, before: int) -> None:
    """Has the session's next packet id come just before this one."""
    wire.subscribe("other", 1)
    count = 1
    while count:
        wire.send(*(publish(V311, "other", qos=1, pid=pid + 1) for pid in range(count)))
        ids = [packet.pid for packet in [wire.receive() for _ in range(2 * count)] if packet.kind == PUBLISH]
        wire.send(*(ack(PUBACK, pid) for pid in ids))
        count = min((before - 2 - ids[-1]) % 65_535, 500)


@pytest.mark.full
def test_no_job_gets_the_packet_id_of_one_that_was_set_aside_after_a_kill_and_a_move(start: Start, closing) -> None:
    site = start(DECLARED | {"max-attempts": 3})
    site.crew.publish(1, qos=2)
    worker = closing(Worker(site, {0}))
    work_until([worker], has_letters(site, 1))
    site.restart("kill")
    reopen(site)
    worker.close()
    worker.resume()
    use_packet_ids(worker.wire, before=min(worker.unreleased))
    later = site.crew.publish(5, qos=2)
    work_until([worker], lambda: len(worker.done) == len(later) or worker.crashes > 3)
    assert (sorted(worker.done), worker.crashes) == (later, 3)
