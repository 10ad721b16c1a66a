# SPDX-License-Identifier: Apache-2.0
"""Rebalancings amid the faults. Clients that roam are moved, and the other features' checks show what that has cost."""

import collections
from concurrent.futures import ThreadPoolExecutor

from durability.soak.features import Feature

ROUTE = "/api/v1/cluster/rebalance"
SECONDS_BETWEEN = (5, 30)


class Rebalance(Feature):
    def begin(self):
        self._pool = self.soak.testbed.enter_context(ThreadPoolExecutor(1))
        self._running, self._next_at = None, 0
        # the clients that each rebalancing has sent away, by its start
        self._sent, self._statuses = {}, collections.Counter()

    def tick(self, now):
        if now >= self._next_at and (self._running is None or self._running.done()):
            if self._running:
                self._running.result()
            self._running = self._pool.submit(self._start, self.soak.random.choice(self.soak.testbed.members))
            self._next_at = now + self.soak.random.uniform(*SECONDS_BETWEEN)

    def _note(self, node, method):
        status, last = node.ask(ROUTE, method)
        if status == 200 and last:
            self._sent[last["started_at"]] = last["sent"]
        return last if status == 200 else None

    def _start(self, node):
        self._note(node, "GET")
        status, answer = node.ask(ROUTE, "POST", rate=5)
        self._statuses[status] += 1
        self.soak.testbed.note(f"rebalancing at {node.name}: {status} {answer and answer.get('detail')}")

    def end(self):
        def stop():
            if self._running:
                self._running.result()
            self._last = self._note(self.soak.testbed.members[0], "DELETE")

        self.soak.crowd.during(stop)

    def check(self):
        # None: a node that is down
        if unexpected := self._statuses.keys() - {200, 409, 503, None}:
            self.soak.find(f"a rebalancing was answered with {unexpected}")
        if self._last and self._last["state"] == "running":
            self.soak.find(f"a rebalancing runs on after it was stopped: {self._last}")
        return f"{self._statuses[200]} rebalancings sent {sum(self._sent.values())} clients away"
