# SPDX-License-Identifier: Apache-2.0
"""Clients with a will come and go without DISCONNECT. Each will that the cluster knew of reaches each subscriber once."""

from durability.soak.features import Feature
from harness import V5
from harness.traffic.crowd import Mortal, Receiver
from harness.wire import persistent, will_of

SECONDS_BETWEEN, LIFE_SECONDS = (0.2, 2), (1, 20)
# short, so that the sessions are gone when the cluster should be at rest
EXPIRY_SECONDS = 5


class Testator(Mortal):
    """Numbers its wills, because a CONNECT may take effect although no CONNACK comes."""

    attempts = 0

    @property
    def will(self):
        return self.name, 2, self.attempts

    def greeting(self):
        self.attempts += 1
        will = will_of(V5, f"wills/{self.name}", f"{self.name} 2 {self.attempts}".encode())
        return super(Mortal, self).greeting(will=will, will_qos=2, **persistent(V5, EXPIRY_SECONDS))


class Wills(Feature):
    def begin(self):
        places = self.soak.testbed.places
        self._heirs = [Receiver(self.soak.crowd, places[0], "heir-stays", V5, "wills/+")]
        self._heirs.append(Receiver(self.soak.crowd, places[1], "heir-flees", V5, "wills/+", roams=True))
        # each with the time of its end
        self._living, self._owed = {}, []
        self._next_at = self._count = 0

    def tick(self, now):
        draw = self.soak.random
        if now >= self._next_at:
            self._next_at, self._count = now + draw.uniform(*SECONDS_BETWEEN), self._count + 1
            testator = Testator(self.soak.crowd, draw.choice(self.soak.testbed.places), f"mortal{self._count}", V5)
            self._living[testator] = now + draw.uniform(*LIFE_SECONDS)
        for testator in [each for each, ends_at in self._living.items() if now >= ends_at]:
            self._bury(testator)

    def _bury(self, testator):
        testator.remember("leaves")
        testator.go_away()
        self.soak.crowd.clients.remove(testator)
        del self._living[testator]
        # behind its SUBACK, every node knows of the will
        self._owed += [testator] * testator.is_ready

    def end(self):
        for testator in list(self._living):
            self._bury(testator)

    def pending(self):
        owed = [each for each in self._owed if not self.soak.testbed.may_have_dropped(each.diary[-1][0])]
        for heir in self._heirs:
            for testator in owed:
                if testator.will not in heir.arrivals:
                    yield f"{heir.name} lacks the will of {self.soak.diary_of(testator)}"

    def check(self):
        for heir in self._heirs:
            for will, moments in heir.arrivals.items():
                if len(moments) > 1:
                    self.soak.find(f"{heir.name} got the will {will} {', '.join(map(self.soak.tally.when_and_where, moments))}")
        return f"{len(self._owed)} wills"
