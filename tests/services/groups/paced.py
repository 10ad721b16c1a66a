# SPDX-License-Identifier: Apache-2.0
"""Models of clients that each need another window. They only keep time, so that many can work side by side in one thread."""

import contextlib
import dataclasses
import heapq
import itertools
import select
import time

from harness import V5, unique
from harness.wire import CONNACK, PUBACK, PUBLISH, ack, connect, disconnect, opened, properties, take_packet

POLL_SECONDS = 0.005


@dataclasses.dataclass(frozen=True)
class Habits:
    # the times of its jobs, in turn
    job_seconds: tuple[float, ...]
    threads: int = 1
    round_trip_seconds: float = 0
    receive_maximum: int = 65535
    # it never acknowledges one in so many messages
    leaves_one_in: int = 0
    # a job is so many messages, or those that have come when a timer fires
    batch: int = 1
    flush_seconds: float = float("inf")
    # it acknowledges a message as soon as a buffer of this length takes it
    buffer: int = 0


class Model:
    """Has a persistent session, which is away until `resume`."""

    def __init__(self, node, topic_filter, habits):
        self.node, self.id, self.habits = node, unique("model"), habits
        self._block = properties(session_expiry=600, receive_maximum=habits.receive_maximum)
        with contextlib.closing(opened(node, V5, self.id, clean=False, block=self._block)[0]) as wire:
            wire.subscribe(topic_filter, 1)
            wire.send(disconnect(V5))
            wire.expect_closed()
        self.socket, self._input = None, bytearray()
        self._job_seconds, self._received = itertools.cycle(habits.job_seconds), itertools.count(1)
        self._free_at, self._flushes_at = [0] * habits.threads, None
        self._collected, self._due = [], []
        # when it has acknowledged messages, and how many
        self.acknowledged = []

    def resume(self):
        self.socket = self.node.endpoint.open(None)
        self.socket.sendall(connect(V5, self.id, clean=False, keep_alive=120, block=self._block))
        self._flushes_at = time.monotonic() + self.habits.flush_seconds

    def fileno(self):
        return self.socket.fileno()

    def read(self, now):
        data = self.socket.recv(1 << 20)
        assert data, "the broker has closed the connection"
        self._input += data
        while packet := take_packet(self._input, V5):
            assert packet.kind in (CONNACK, PUBLISH), packet
            one_in = self.habits.leaves_one_in
            if packet.kind == PUBLISH and (not one_in or next(self._received) % one_in):
                self._collected.append(ack(PUBACK, packet.pid))
            if len(self._collected) == self.habits.batch:
                self._begin_job(now)

    def work(self, now):
        if now >= self._flushes_at:
            self._flushes_at += self.habits.flush_seconds
            if self._collected and self._free_at[0] <= now:
                self._begin_job(now)
        acks = []
        while self._due and self._due[0][0] <= now:
            acks += heapq.heappop(self._due)[1]
        if acks:
            self.socket.sendall(b"".join(acks))
            self.acknowledged.append((now, len(acks)))

    def _begin_job(self, now):
        seconds = next(self._job_seconds)
        done_at = max(self._free_at[0], now + self.habits.round_trip_seconds) + seconds
        heapq.heapreplace(self._free_at, done_at)
        heapq.heappush(self._due, (done_at - self.habits.buffer * seconds, self._collected))
        self._collected = []

    def rate(self, seconds):
        """Acknowledgements per second, between the first and the last ones of that time before now."""
        recent = [each for each in self.acknowledged if each[0] >= time.monotonic() - seconds]
        return sum(count for _, count in recent[1:]) / (recent[-1][0] - recent[0][0]) if len(recent) > 1 else 0

    def close(self):
        if self.socket:
            self.socket.close()


def work_for(models, seconds):
    for model in models:
        model.resume()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        readable, now = select.select(models, [], [], POLL_SECONDS)[0], time.monotonic()
        for model in readable:
            model.read(now)
        for model in models:
            model.work(now)
