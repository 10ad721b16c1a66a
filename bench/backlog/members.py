# SPDX-License-Identifier: Apache-2.0
"""Models of subscribers that need a large window. They resume a session of MQTT 5 with short QoS 1 messages."""

import collections
import select
import time

from harness import V5
from harness.broker import Broker
from harness.wire import CONNACK, PUBACK, PUBLISH, connect, persistent

POLL_SECONDS = 0.001
PUBACK_HEAD = bytes([PUBACK << 4, 2])


class Member:
    def __init__(self, broker: Broker, client_id: str) -> None:
        self._broker, self._socket = broker, broker.endpoint.open(None)
        self._socket.sendall(connect(V5, client_id, keep_alive=0, **persistent(V5)))
        self._input = bytearray()
        # the PUBACKs that are not yet sent, in lists with the time at which each is due
        self._due: collections.deque[tuple[float, list[bytes]]] = collections.deque()

    def rate(self, seconds: float) -> float:
        """Works for so long, and returns the acknowledgements per second."""
        end, count = time.monotonic() + seconds, 0
        while (now := time.monotonic()) < end:
            self._schedule(now, self._read())
            while self._due and self._due[0][0] <= now:
                acks = self._due.popleft()[1]
                self._socket.sendall(b"".join(acks))
                count += len(acks)
        return count / seconds

    def _schedule(self, now: float, acks: list[bytes]) -> None:
        raise NotImplementedError

    def _read(self) -> list[bytes]:
        """The PUBACK for each message that has come. `Wire` would be too slow."""
        if not select.select([self._socket], [], [], POLL_SECONDS)[0]:
            return []
        data, at, acks = self._input, 0, []
        if not (received := self._socket.recv(1 << 20)):
            raise RuntimeError("the broker has closed the member's connection")
        data += received
        while at + 2 <= len(data) and (end := at + 2 + data[at + 1]) <= len(data):
            if data[at] >> 4 not in (PUBLISH, CONNACK) or data[at + 1] > 127:
                raise RuntimeError(f"the broker sent a packet that begins with {data[at : at + 2].hex()}")
            if data[at] >> 4 == PUBLISH:
                packet_id_at = at + 4 + data[at + 3]
                acks.append(PUBACK_HEAD + data[packet_id_at : packet_id_at + 2])
            at = end
        del data[:at]
        return acks

    def close(self) -> None:
        """Also ends the broker."""
        self._socket.close()
        self._broker.kill()


class Distant(Member):
    """Needs no time for a job, and has a round trip of 100 ms."""

    def _schedule(self, now: float, acks: list[bytes]) -> None:
        if acks:
            self._due.append((now + 0.1, acks))


class Batching(Member):
    """Writes a batch when it has 1,000 messages, and every ten seconds. It acknowledges the batch after that write."""

    BATCH, FLUSH_SECONDS, WRITE_SECONDS = 1000, 10, 0.05

    def __init__(self, broker: Broker, client_id: str) -> None:
        super().__init__(broker, client_id)
        self._held: list[bytes] = []
        self._flushes_at = time.monotonic() + self.FLUSH_SECONDS

    def _schedule(self, now: float, acks: list[bytes]) -> None:
        self._held += acks
        if self._due or (len(self._held) < self.BATCH and now < self._flushes_at):
            return
        if now >= self._flushes_at:
            self._flushes_at += self.FLUSH_SECONDS
        self._due.append((now + self.WRITE_SECONDS, self._held[: self.BATCH]))
        del self._held[: self.BATCH]
