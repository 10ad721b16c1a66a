# SPDX-License-Identifier: Apache-2.0
"""Queues that outgrow memory while their clients are away, and are read from the disk at any node."""

from durability.soak.clients import Sink, Source
from durability.soak.features import Feature

# A queue stays in memory up to 64 KiB, which is half a second of these.
RATE, PADDING = 16, 8000
AWAY_SECONDS, BACK_SECONDS = (10, 150), (0.2, 10)
# A sleeper stays while it lacks more messages. On a slow machine its queue would otherwise outgrow the disks and drain-timeout.
LACKING_MAX = 500


class Backlogs(Feature):
    def begin(self):
        soak, places = self.soak, self.soak.testbed.places
        source = Source(soak, places[0], "backlog", "pub-large", RATE, padding=PADDING, roams=True)
        sleepers = [Sink(soak, place, f"sleeper{place + 1}", source.topics, [source], roams=True) for place in places[:2]]
        soak.audiences += [[each] for each in sleepers]
        # when each leaves next
        self._leaves_at = dict.fromkeys(sleepers, 0)
        self._longest = 0

    def tick(self, now):
        draw = self.soak.random
        for sleeper, leaves_at in self._leaves_at.items():
            (source,) = sleeper.sources.values()
            lacking = len(source.acknowledged) - len(sleeper.arrivals)
            self._longest = max(self._longest, lacking)
            if now >= leaves_at and lacking <= LACKING_MAX:
                away = draw.uniform(*AWAY_SECONDS)
                sleeper.come_to(draw.choice(self.soak.testbed.places), after=away)
                self._leaves_at[sleeper] = now + away + draw.uniform(*BACK_SECONDS)

    def end(self):
        for sleeper in self._leaves_at:
            sleeper.opens_at = 0

    def check(self):
        return f"queues of up to {self._longest * PADDING / 1e6:.1f} MB"
