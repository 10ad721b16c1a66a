# SPDX-License-Identifier: Apache-2.0
"""The workers of one shared group, and the publishers of their numbered jobs. All are paho clients in the test's thread."""

import collections
import itertools
import math
import time

from harness import V5, unique
from harness.client import Client, Loop

POLL_SECONDS = 0.002
# As `job_seconds`: the worker reads its jobs and finishes none.
HANGS = math.inf
# How long a member must be away before its jobs go back to the group.
AWAY_SECONDS = 3


class Worker(Client):
    """Does its jobs one by one, and acknowledges each when it is done. `inbox` has the jobs that it holds."""

    def __init__(self, crew, node, job_seconds, *, version=V5, clean=False, user=None):
        super().__init__(crew.loop, node, version, unique("worker"), clean=clean, manual_ack=True)
        self.crew, self.job_seconds = crew, job_seconds
        self.done, self.most_held = [], 0
        self._began_at = None
        if user:
            self.paho.username_pw_set(user, user)

    @property
    def held(self):
        return [number_of(job) for job in self.inbox]

    def work(self):
        self.most_held = max(self.most_held, len(self.inbox))
        while self.inbox and self.connected:
            self._began_at = self._began_at or time.monotonic()
            if time.monotonic() < self._began_at + self.job_seconds:
                return
            self.finish()

    def finish(self):
        job, self._began_at = self.inbox.popleft(), None
        self.paho.ack(job.mid, job.qos)
        self.done.append(number_of(job))
        self.crew.done.append(number_of(job))

    def come_back(self):
        """Resumes the session. The broker sends QoS 1 jobs again, but no QoS 2 job that the worker has received."""
        self.inbox = collections.deque(job for job in self.inbox if job.qos == 2)
        assert self.connect().resumed


def number_of(job):
    return int(job.payload.split()[0])


class Crew:
    """The group `$share/GROUP/ROOT/#`. Its clients take `nodes` in turn, unless they are given a node."""

    def __init__(self, nodes, group="workers", root=None):
        self.nodes, self.root = nodes, root or unique("jobs")
        self.filter = f"$share/{group}/{self.root}/#"
        self.loop = Loop(POLL_SECONDS)
        self.workers = []
        # the numbers of the acknowledged and of the refused jobs; and of those that were done, in that order
        self.accepted, self.refused, self.done = [], [], []
        self._clients, self._numbers = [], itertools.count()

    def hire(self, job_seconds=0, *, node=None, qos=1, connect=None, **kind):
        """`connect` has the properties of CONNECT, and `kind` the arguments of `Worker`."""
        worker = Worker(self, node or self.nodes[len(self.workers) % len(self.nodes)], job_seconds, **kind)
        self.workers.append(worker)
        self._clients.append(worker)
        assert worker.connect(**connect or {}).subscribe(self.filter, qos=qos) == [qos]
        return worker

    def scale_to_zero(self, count=3, **kind):
        """Leaves so many persistent sessions whose workers are gone."""
        gone = [self.hire(**kind) for _ in range(count)]
        for worker in gone:
            worker.disconnect()
        return gone

    def publisher(self, node=None, user=None):
        client = Client(self.loop, node or self.nodes[0], V5)
        self._clients.append(client)
        if user:
            client.paho.username_pw_set(user, user)
        return client.connect()

    def publish(self, count, *, via=None, qos=1, key=lambda _: "job", padding=0, **properties):
        """Publishes on ROOT/KEY, through the publishers `via` in turn or at every node, while the workers work. Returns the
        numbers of the jobs once all are answered."""
        publishers = via or [self.publisher(node) for node in self.nodes]
        numbers, answers = list(itertools.islice(self._numbers, count)), {}
        for publisher in publishers:
            publisher.paho.on_publish = lambda client, _, mid, code, __: answers.update({(client, mid): code.value})
        sent = {}
        for number, publisher in zip(numbers, itertools.cycle(publishers)):
            mid = publisher.send(f"{self.root}/{key(number)}", b"%d " % number + b"x" * padding, qos, **properties)
            sent[publisher.paho, mid] = number
        self.until(lambda: len(answers) == count, "all jobs are answered")
        for packet, number in sent.items():
            (self.accepted if answers[packet] < 0x80 else self.refused).append(number)
        return numbers

    def until(self, fact, what, seconds=None):
        """The workers work until the fact holds."""

        def work_and_look():
            for worker in self.workers:
                worker.work()
            return fact()

        try:
            self.loop.until(work_and_look, what, seconds)
        except AssertionError as error:
            error.add_note(f"{len(self.done)} of {len(self.accepted)} jobs are done")
            error.add_note(f"done and held by each worker: {[(len(each.done), len(each.inbox)) for each in self.workers]}")
            raise

    def work_for(self, seconds):
        """For what must not happen within that time."""
        end = time.monotonic() + seconds
        self.until(lambda: time.monotonic() > end, "the time passes", seconds + 5)

    def await_done(self, numbers=None, seconds=None):
        """Waits for these jobs, or for all that were acknowledged."""
        wanted = set(self.accepted if numbers is None else numbers)
        self.until(lambda: len(self.done) >= len(wanted) and wanted.issubset(self.done), "the jobs are done", seconds)

    def await_each_done_once(self):
        self.await_done()
        assert sorted(self.done) == sorted(self.accepted)

    def close(self):
        for client in self._clients:
            if client.connected:
                client.paho.disconnect()
                client.paho.loop_write()
