# SPDX-License-Identifier: Apache-2.0
"""One soak: the features' loads, the schedule of faults, the verdict by docs/delivery-guarantees.md, and the check of rest."""

import collections
import itertools
import math
import random
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from durability.soak import rest, schedule
from durability.soak.faults import FAULTS
from durability.soak.features import all_features
from durability.soak.testbed import LOGIN, RECOVERY_SECONDS, RESTART_SECONDS, Testbed
from harness.traffic.crowd import Crowd
from harness.traffic.tally import Tally

# A run that has fewer than these for each minute has shown little.
FAULTS_MIN, ACKNOWLEDGED_MIN = 2, 1000
WARM_UP_SECONDS = 3
FINDINGS_SHOWN = 40


@dataclass(frozen=True)
class Plan:
    seed: int
    # during which rounds of faults begin
    seconds: float
    nodes: int = 3
    store: str = "fjall"
    shards: int = 2
    replicas: int = 3
    dead_node_timeout: int = 6
    faults: tuple[str, ...] = tuple(FAULTS)
    has_long_faults: bool = True
    # the binary that the cluster is upgraded from
    previous: Path | None = None
    # how long the end may take to deliver everything, and again to come to rest
    patience: float = RECOVERY_SECONDS


class Soak:
    """Leaves the schedule, the nodes' logs and the report in `directory`."""

    def __init__(self, plan, directory):
        self.plan, self.random = plan, random.Random(f"clients {plan.seed}")
        self.testbed = Testbed(plan, directory)
        self.crowd = Crowd(self.testbed, self.random, LOGIN)
        # the schedule and the findings count from the same moment
        self.crowd.began = self.testbed.began
        self.sources = []
        # lists of receivers that get each message once between them
        self.audiences = []
        self.tally = Tally(self.crowd, [], self.audiences)
        self.findings, self.summaries = [], []
        self.faults = collections.Counter()
        self._features = []
        # the processes that a full disk has ended, each with the time at which its node is started again
        self._restarts = {}

    def find(self, what):
        self.findings.append(f"at {time.monotonic() - self.crowd.began:.1f}: {what}")

    def diary_of(self, client):
        return f"{client.name}: {', '.join(f'{line[2]} {self.tally.when_and_where(line)}' for line in client.diary[-6:])}"

    def run(self):
        """Returns the report. The soak has passed if it has no `findings`."""
        with self.testbed, self.crowd:
            try:
                first = self._begin()
                self._endure()
                self._settle()
                self._await_rest(first)
            except (AssertionError, OSError) as error:
                self.find(error if isinstance(error, AssertionError) and error.args else traceback.format_exc())
            finally:
                self.testbed.is_over.set()
        for log in sorted(self.testbed.directory.glob("node*.log")):
            for line in filter(lambda line: "panicked" in line, log.read_text(errors="replace").splitlines()):
                self.find(f"{log.name}: {line}")
        report = self._report()
        (self.testbed.directory / "report.txt").write_text(report)
        return report

    def _begin(self):
        """Returns the usage at rest, once all clients have subscribed and sent a little."""
        self.testbed.build()
        self._features = [feature(self) for feature in all_features()]
        self.testbed.more_settings += [feature.settings for feature in self._features]
        self.testbed.found()
        for feature in self._features:
            feature.begin()
        self.tally.senders = {each.name: each for each in self.sources}
        waiting = self._serve_until(lambda: [each.name for each in self.crowd.clients if not each.is_ready])
        assert not waiting, f"not let in: {waiting}"
        self._set_load(True)
        self.crowd.serve(WARM_UP_SECONDS)
        self._set_load(False)
        first, _ = self._during(lambda: rest.measure(self.testbed))
        self.summaries.append(f"at first {first}")
        return first

    def _set_load(self, is_on):
        for source in self.sources:
            source.rate = source.usual_rate * is_on

    def _endure(self):
        def tick():
            for feature in self._features:
                feature.tick(time.monotonic())

        self._set_load(True)
        self.crowd.is_restless = True
        self._during(lambda: schedule.play(self.testbed, self.faults), tick)
        self.crowd.is_restless = False
        self._set_load(False)
        self.testbed.note("the faults are over")

    def _settle(self):
        for feature in self._features:
            feature.end()
        if not (pending := self._serve_until(self._pending)):
            # second copies that are still on their way come before one more message of each QoS
            for source in self.sources:
                source.credit = 2
            pending = self._serve_until(self._pending)
        for what in pending:
            self.find(what)
        self.tally.count()
        # a full disk is a cause for refusals, so the sources have judged theirs
        if broken := {name: count for name, count in self.tally.broken.items() if name != "refused"}:
            self.find(f"{broken}\n{self.tally.report(diary_lines=None)}")
        self.summaries += filter(None, (self._during(feature.check) for feature in self._features))
        minutes = self.plan.seconds / 60
        if self.faults.total() < FAULTS_MIN * minutes or self.tally.counts["acked"] < ACKNOWLEDGED_MIN * minutes:
            self.find("too few faults or acknowledged messages")

    def _pending(self):
        pending = [f"is not let in: {self.diary_of(each)}" for each in self.crowd.clients if not each.is_ready]
        pending += [f"{each.name} waits for {len(each.pending)} answers" for each in self.sources if each.pending]
        pending += [f"{each.name} waits for PUBREL" for each in itertools.chain(*self.audiences) if each.unreleased]
        # before the tally, since this is when the features read their services
        pending += [what for feature in self._features for what in feature.pending()]
        if self.crowd.abandoned or not self.tally.is_complete():
            pending.append("messages are missing, or former connections are open")
        return pending

    def _await_rest(self, first):
        end = time.monotonic() + self.plan.patience
        while True:
            usage, signs = self._during(lambda: rest.unrest(self.testbed, first))
            if not signs or time.monotonic() > end:
                break
        self.summaries.append(f"at rest {usage}")
        for sign in signs:
            self.find(sign)

    @staticmethod
    def _explain_exit(node):
        if node.could_not_start_without_room():
            return "could not start on its full disk"
        assert node.has_left_its_full_disk(), f"{node.name} has exited with {node.process.returncode}:\n{node.log_tail()}"
        return "exited because its disk took no write"

    def _watch(self):
        for node in self.testbed.ended():
            if node.process not in self._restarts:
                self._restarts[node.process] = time.monotonic() + RESTART_SECONDS
                self.summaries.append(f"{node.name} {self._explain_exit(node)}, and was started again")
            if time.monotonic() > self._restarts[node.process]:
                node.kill()
                node.start()
        places = self.testbed.places
        for client in self.crowd.clients:
            if client.socket is None and client.place not in (*places, self.testbed.services_place):
                client.place = self.random.choice(places)

    def _serve_until(self, pending):
        """Serves the clients until `pending` returns nothing, or the plan's patience is over. Returns its last answer."""
        end = time.monotonic() + self.plan.patience
        while (left := pending()) and time.monotonic() < end:
            self.crowd.serve(0.5, self._watch, every=0.1)
        return left

    def _during(self, work, tick=lambda: None):
        """Serves the clients while another thread works."""
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(work)
            try:
                self.crowd.serve(math.inf, lambda: future.done() or self._watch() or tick(), every=0.1)
            except BaseException:
                self.testbed.is_over.set()
                raise
        return future.result()

    def _report(self):
        plan, counts = self.plan, self.tally.counts
        acknowledged = sum(len(each.acknowledged) for each in self.sources)
        lines = [
            f"seed {plan.seed}, {plan.nodes} nodes, {plan.store}, {plan.seconds:g} s: {'FAILED' if self.findings else 'passed'}",
            f"{self.faults.total()} faults: {', '.join(f'{count} {name}' for name, count in sorted(self.faults.items()))}",
            f"{acknowledged} acknowledged, {counts['refused']} refused, {counts['qos1_doubled']} QoS 1 repeats",
            *self.summaries,
            *self.findings[:FINDINGS_SHOWN],
        ]
        if len(self.findings) > FINDINGS_SHOWN:
            lines.append(f"and {len(self.findings) - FINDINGS_SHOWN} more findings")
        return "\n".join(lines) + "\n"
