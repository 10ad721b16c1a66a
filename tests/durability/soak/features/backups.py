# SPDX-License-Identifier: Apache-2.0
"""Backups amid the faults. Each is restored as a single broker, and has what was acknowledged before it began."""

import collections
import contextlib
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import yaml

from durability.soak.clients import Sink, Source
from durability.soak.features import Feature
from durability.soak.testbed import LOGIN, RECOVERY_SECONDS
from harness import V5
from harness.backup import corqtt, url
from harness.broker import SpawnedBroker, binary
from harness.servers.redis import store_flags
from harness.sessions import admitted, payloads_so_far, resumed

RATE, SECONDS_BETWEEN = 4, (10, 40)


class Backups(Feature):
    def begin(self):
        soak, places = self.soak, self.soak.testbed.places
        self._source = Source(soak, places[0], "archive", "pub-archive", RATE, roams=True)
        # away until the end, so each backup has all its messages
        self._archive = Sink(soak, places[-1], "archive", self._source.topics, [self._source], version=V5, roams=True)
        soak.audiences.append([self._archive])
        self._pool = soak.testbed.enter_context(ThreadPoolExecutor(1))
        self._running = self._next_at = None
        self._outcomes = collections.Counter()

    def tick(self, now):
        if self._next_at is None:
            self._archive.go_away()
        elif now < self._next_at or (self._running and not self._running.done()):
            return
        else:
            self._start()
        self._next_at = now + self.soak.random.uniform(*SECONDS_BETWEEN)

    def _start(self):
        if self._running:
            self._running.result()
        node = self.soak.random.choice(self.soak.testbed.members)
        self._running = self._pool.submit(self._back_up, node, set(self._source.acknowledged))

    def end(self):
        def back_up_at_last():
            if self._running:
                self._running.result()
            # a backup whose node has died blocks others for a minute
            node, acknowledged = self.soak.testbed.members[0], set(self._source.acknowledged)
            self.soak.testbed.until(lambda: self._back_up(node, acknowledged), "a backup of the healthy cluster")

        self.soak.crowd.during(back_up_at_last)
        self._archive.opens_at = 0

    def check(self):
        return f"{self._outcomes['restored']} backups restored, {self._outcomes['refused']} refused or aborted"

    def _back_up(self, node, acknowledged):
        testbed = self.soak.testbed
        command = [binary(), "backup", "-", url(node), f"--token-file={testbed.operator.token_file}", "--wait=30s"]
        with node.inside():
            done = subprocess.run(command, capture_output=True, timeout=RECOVERY_SECONDS, check=False)
        if done.returncode:
            self._outcomes["refused"] += 1
            testbed.note(f"no backup from {node.name}: {done.stderr.decode().splitlines()[-1]}")
            assert done.returncode == 1, done.stderr.decode()
            return False
        testbed.note(f"a backup from {node.name}")
        if wrong := list(self._wrong(self._restored(done.stdout), acknowledged)):
            path = testbed.directory / f"{self._outcomes['restored']}.backup"
            path.write_bytes(done.stdout)
            self.soak.find(f"{path.name} has {len(wrong)} wrong messages: {', '.join(wrong[:5])}")
        self._outcomes["restored"] += 1
        return True

    def _restored(self, backup):
        """The keys of the archive's messages in a broker that is restored from the backup."""
        testbed = self.soak.testbed
        flags = store_flags(testbed.plan.store, directory := testbed.directory / "restored")
        with contextlib.ExitStack() as stack:
            corqtt("restore", "-", *flags, stdin=backup)
            stack.callback(shutil.rmtree, directory)
            broker = SpawnedBroker(conf=yaml.safe_dump(testbed.auth_settings), arguments=flags, level="info")
            stack.callback(broker.kill)
            archive = stack.enter_context(contextlib.closing(resumed(broker, V5, self._archive.name, **LOGIN)))
            marker = stack.enter_context(contextlib.closing(admitted(broker, V5, "marker", **LOGIN)[0]))
            heads = (payload.split(b" ", 3) for payload in payloads_so_far(archive, marker, self._source.topic_of(2, 0), 2))
            return [(name.decode(), int(qos), int(number)) for name, qos, number, _ in heads]

    def _wrong(self, keys, acknowledged):
        counts, highest = collections.Counter(keys), collections.Counter()
        # the archive's client took the messages of the warm-up
        yield from (f"{key} is missing" for key in sorted(acknowledged - counts.keys() - self._archive.arrivals.keys()))
        yield from (f"{key} is there twice" for key, count in counts.items() if count > 1 and key[1] == 2)
        for key in counts:
            if key not in self._source.repeated:
                flow = key[1], self._source.sent[key].connection
                if key[2] < highest[flow]:
                    yield f"{key} is out of order"
                highest[flow] = max(highest[flow], key[2])
