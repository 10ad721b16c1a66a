# SPDX-License-Identifier: Apache-2.0
"""Seeded misbehaviour of a bridge's remote and of a webhook's receiver."""

import random
import time
from dataclasses import dataclass

from harness.bridges.unruly import ACTIONS, KINDS
from harness.servers.receiver import HANG_UP, LATE, TWICE

HTTP_ACTIONS = (None, LATE, TWICE, HANG_UP, 400, 401, 413, 422, 429, 500, 503)


@dataclass(frozen=True)
class Spell:
    """For a time, a share of the packets of one kind meets an action."""

    begins: float
    ends: float
    kind: object
    action: object
    share: float
    # the same messages each time, instead of a new draw
    is_by_content: bool


class Moods:
    """Draws `count` spells within `seconds`. They begin with `start`."""

    def __init__(self, seed, seconds, count, *, is_http=False):
        self._random, self._began = random.Random(f"{seed} {is_http}"), None
        self.spells = [self._draw(seconds, count, is_http) for _ in range(count)]
        self._seed = seed

    def _draw(self, seconds, count, is_http):
        draw = self._random
        begins = draw.uniform(0, seconds * 0.6) if count < 4 else draw.uniform(0, seconds)
        kind, action = (None, draw.choice(HTTP_ACTIONS)) if is_http else (draw.choice(KINDS), draw.choice(ACTIONS))
        return Spell(begins, begins + draw.uniform(1, 6), kind, action, draw.choice((0.1, 0.5, 1)), draw.random() < 0.5)

    def start(self):
        self._began = time.monotonic()

    def stop(self):
        self._began = None

    def of_packet(self, packet):
        return self._choose(packet.kind, getattr(packet, "payload", None), None)

    def of_request(self, request):
        return self._choose(None, request.events[0].get("payload"), 200)

    def _choose(self, kind, content, otherwise):
        began = self._began
        for spell in self.spells if began else ():
            draw = random.Random(f"{self._seed} {content}") if content and spell.is_by_content else self._random
            if spell.kind == kind and spell.begins <= time.monotonic() - began < spell.ends and draw.random() < spell.share:
                return spell.action
        return otherwise
