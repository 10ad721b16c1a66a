# SPDX-License-Identifier: Apache-2.0
"""Workers that some jobs crash, and that are started again."""

import collections
import itertools
from collections.abc import Callable
from typing import Any

from harness import Deadline
from harness.traffic.crew import HANGS, Crew, Worker, number_of


class Supervisor:
    """Keeps `count` workers running. A persistent one resumes its session, on the next node. `kind` is for `Crew.hire`."""

    def __init__(self, crew: Crew, count: int, is_fatal: Callable[[int], bool], **kind: Any) -> None:
        self.crew, self.is_fatal, self._kind = crew, is_fatal, kind
        self.crashes: collections.Counter[int] = collections.Counter()
        self._nodes = itertools.cycle(crew.nodes)
        self.workers = [self._start() for _ in range(count)]

    def _start(self) -> Worker:
        return self.crew.hire(HANGS, node=next(self._nodes), **self._kind)

    def replace(self, place: int) -> None:
        """As a deployment does: the new worker has another client id, and the old one is killed with its jobs."""
        old, self.workers[place] = self.workers[place], self._start()
        old.drop()
        self.crew.workers.remove(old)

    def _work(self, place: int) -> None:
        worker = self.workers[place]
        while worker.inbox and not self.is_fatal(number_of(worker.inbox[0])):
            worker.finish()
        if not worker.inbox:
            return
        self.crashes[number_of(worker.inbox[0])] += 1
        worker.paho.loop_write()
        if worker.clean:
            self.replace(place)
            return
        worker.drop()
        worker.inbox.clear()
        worker.broker = next(self._nodes)
        worker.connect()

    def until(self, fact: Callable[[], object], what: str, seconds: float | None = None) -> None:
        deadline = Deadline(what, seconds)
        while not fact():
            deadline.what = f"{what}; {len(set(self.crew.done))} jobs are done, crashes: {self.crashes.most_common(12)}"
            deadline.left()
            self.crew.work_for(0.002)
            for place in range(len(self.workers)):
                self._work(place)
