# SPDX-License-Identifier: Apache-2.0
"""Loads at a fleet's pace: distant devices that send now and then, and a back end that waits for each PUBACK."""

import contextlib
import itertools
import re
import selectors
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from harness import V311, Deadline, unique
from harness.broker import SpawnedBroker
from harness.wire import PUBACK, PUBLISH, Wire, ack, opened, persistent, publish, take_packet, will_of

# A distant device acknowledges this late (s).
DISTANCE = 0.030
PUBACK_BYTES = 4
# The publisher of retained messages keeps two such runs in flight.
RETAINED_RUN = 500


class Fleet:
    """Publishers, and devices with one topic each. One thread serves them all, at QoS 1."""

    def __init__(self, stack: contextlib.ExitStack, payload_bytes: int) -> None:
        self._stack = stack
        self._selector = stack.enter_context(selectors.DefaultSelector())
        self._payload = b"x" * payload_bytes
        self._due: deque[tuple[float, Wire, int]] = deque()
        self._sent_at: dict[tuple[Wire, int], float] = {}
        self._pids = itertools.cycle(range(1, 1 << 16))
        self._waits: list[float] = []
        self._subscribed: set[str] = set()
        self._undelivered = 0

    def _open(self, broker: SpawnedBroker, **settings: object) -> Wire:
        return self._stack.enter_context(contextlib.closing(opened(broker, V311, keep_alive=0, **settings)[0]))

    def add_publisher(self, broker: SpawnedBroker) -> Wire:
        wire = self._open(broker)
        self._selector.register(wire.socket, selectors.EVENT_READ, (wire, bytearray(), 0))
        return wire

    def add_device(self, broker: SpawnedBroker, *, is_persistent: bool = True, is_online: bool = True) -> str:
        """Returns the device's topic. A persistent device is distant."""
        wire, topic = self._open(broker, **(persistent(V311) if is_persistent else {})), unique("fleet/")
        wire.subscribe(topic, 1)
        if is_online:
            self._selector.register(wire.socket, selectors.EVENT_READ, (wire, bytearray(), DISTANCE * is_persistent))
            self._subscribed.add(topic)
        else:
            wire.close()
        return topic

    def _publish(self, publisher: Wire, topic: str, retain: bool = False) -> None:
        pid = next(self._pids)
        packet = publish(V311, topic, self._payload, qos=1, pid=pid, retain=retain)
        self._undelivered += topic in self._subscribed
        self._sent_at[publisher, pid] = time.perf_counter()
        publisher.send(packet)

    def _serve(self, until: float) -> None:
        """Handles what has arrived or arrives before `until`, and sends the acknowledgements that are due."""
        wake_at = min(until, self._due[0][0]) if self._due else until
        events = self._selector.select(max(0, wake_at - time.perf_counter()))
        now = time.perf_counter()
        for key, _ in events:
            wire, buffer, distance = key.data
            data = wire.socket.recv(1 << 16)
            assert data, "the broker closed a connection"
            buffer += data
            while packet := take_packet(buffer, V311):
                if packet.kind == PUBLISH:
                    self._undelivered -= 1
                    self._due.append((now + distance, wire, packet.pid))
                else:
                    assert packet.kind == PUBACK, packet
                    self._waits.append(now - self._sent_at.pop((wire, packet.pid)))
        while self._due and self._due[0][0] <= now:
            _, wire, pid = self._due.popleft()
            wire.send(ack(PUBACK, pid))

    def _serve_while(self, is_open: Callable[[], object]) -> None:
        deadline = Deadline("every message is acknowledged and delivered once")
        while is_open():
            self._serve(time.perf_counter() + deadline.left())

    def _finish(self) -> list[float]:
        self._serve_while(lambda: self._sent_at or self._undelivered)
        waits, self._waits = self._waits, []
        return waits

    def send_in_turn(self, publisher: Wire, topics: Sequence[str], seconds: float) -> list[float]:
        """Each message waits for the PUBACK of the one before. Returns the time to each PUBACK (s)."""
        end = time.perf_counter() + seconds
        for topic in itertools.takewhile(lambda _: time.perf_counter() < end, itertools.cycle(topics)):
            self._publish(publisher, topic)
            self._serve_while(lambda: self._sent_at)
        return self._finish()

    def send_steadily(self, pairs: Sequence[tuple[Wire, str]], seconds: float, *, retain: bool = False) -> list[float]:
        """Each publisher sends one message a second, evenly spread. Returns the time to each PUBACK (s)."""
        start = time.perf_counter()
        for number in range(int(seconds * len(pairs))):
            while time.perf_counter() < (due := start + number / len(pairs)):
                self._serve(due)
            self._publish(*pairs[number % len(pairs)], retain)
        return self._finish()


@contextlib.contextmanager
def fleet(payload_bytes: int) -> Iterator[Fleet]:
    with contextlib.ExitStack() as stack:
        yield Fleet(stack, payload_bytes)


def retain_flat_out(broker: SpawnedBroker, topics: int, payload_bytes: int) -> float:
    """Retains a message on each topic, at QoS 1. Returns the seconds until the last PUBACK."""
    packets = [
        publish(V311, f"fleet/{number}/state", b"x" * payload_bytes, qos=1, pid=number % 65_535 + 1, retain=True)
        for number in range(topics)
    ]
    with contextlib.closing(opened(broker, V311, keep_alive=0)[0]) as wire:
        start, sent, received = time.perf_counter(), 0, 0
        while received < topics * PUBACK_BYTES:
            if sent < topics and sent - received // PUBACK_BYTES <= RETAINED_RUN:
                wire.send(*packets[sent : sent + RETAINED_RUN])
                sent += RETAINED_RUN
            else:
                data = wire.socket.recv(1 << 16)
                assert data, "the broker closed the publisher's connection"
                received += len(data)
        return time.perf_counter() - start


def written_bytes(pid: int) -> int:
    return int(re.search(r"^write_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text(), re.MULTILINE)[1])


def time_subscribe(broker: SpawnedBroker) -> float:
    with contextlib.closing(opened(broker, V311)[0]) as wire:
        start = time.perf_counter()
        wire.subscribe(unique("fleet/"), 1)
        return time.perf_counter() - start


def time_connect(broker: SpawnedBroker, **settings: object) -> float:
    with contextlib.closing(Wire(broker, V311)) as wire:
        start = time.perf_counter()
        wire.connect(**settings)
        return time.perf_counter() - start


def time_connect_with_will(broker: SpawnedBroker) -> float:
    return time_connect(broker, will=will_of(V311, unique("fleet/"), b"gone"))


def time_new_session(broker: SpawnedBroker) -> float:
    return time_connect(broker, **persistent(V311))
