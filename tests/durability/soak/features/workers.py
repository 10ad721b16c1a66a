# SPDX-License-Identifier: Apache-2.0
"""Work queues whose workers are replaced by others with new client ids, after a time without any. No worker returns."""

import itertools

from durability.soak.clients import Sink, Source
from durability.soak.features import Feature

RATE, PADDING, WORKERS = 10, 1000, 2
WORK_SECONDS, PAUSE_SECONDS = (3, 30), (0, 20)
GROUPS = {"workers": "round-robin", "ordered": "hash-topic"}


class Workers(Feature):
    def settings(self):
        return {"mqtt": {"shared": {"groups": GROUPS}}}

    def begin(self):
        soak = self.soak
        self._source = Source(soak, soak.testbed.places[0], "jobs", "pub-jobs", RATE, padding=PADDING, roams=True)
        self._audiences = {group: [] for group in GROUPS}
        soak.audiences += self._audiences.values()
        self._numbers, self._present, self._changes_at = itertools.count(1), [], None
        self._longest = 0
        self._hire()

    def _hire(self):
        for (group, audience), _ in itertools.product(self._audiences.items(), range(WORKERS)):
            place, name = self.soak.random.choice(self.soak.testbed.places), f"worker{next(self._numbers)}"
            # QoS 2 jobs would stay with the workers that are gone
            worker = Sink(self.soak, place, name, f"$share/{group}/jobs/+/1", [self._source], qos=[1], roams=True)
            audience.append(worker)
            self._present.append(worker)

    def _dismiss(self):
        crowd = self.soak.crowd
        while self._present:
            worker = self._present.pop()
            # no later connection has taken over from the one that it has left open, so the cluster has no cause to close that
            if not worker.is_live:
                for socket in [socket for socket, (name, _) in crowd.abandoned.items() if name == worker.name]:
                    crowd.close_abandoned(socket)
            worker.go_away()
            crowd.clients.remove(worker)

    def tick(self, now):
        if self._changes_at is not None:
            if now < self._changes_at:
                return
            self._longest = max(self._longest, *(len(self.soak.tally.missing(each)[0]) for each in self._audiences.values()))
            self._dismiss() if self._present else self._hire()
        self._changes_at = now + self.soak.random.uniform(*(WORK_SECONDS if self._present else PAUSE_SECONDS))

    def end(self):
        if not self._present:
            self._hire()

    def check(self):
        return f"{next(self._numbers) - 1} workers, and backlogs of up to {self._longest} jobs"
