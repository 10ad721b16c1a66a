# SPDX-License-Identifier: Apache-2.0
"""Long queues of numbered messages: a publisher that fills them, and a subscriber that drains them across restarts."""

import re
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path

from harness import DEADLINE, V5, unique
from harness.broker import Broker, binary
from harness.sessions import admitted, resumed
from harness.waiting import await_fact
from harness.wire import PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, Wire, ack, disconnect, properties, publish

# A page, a window and a chunk then hold a few messages.
SMALL_PAGES = {"CORQTT_PAGE_BYTES": "2048"}
# A store keeps the first size in each queue, the second once if several queues have it, and the third always apart.
MIXED_SIZES = (20, 20, 300, 20, 300, 20, 5000)
FOREVER = 0xFFFF_FFFF
QUEUED_MESSAGES = "corqtt_store_queued_messages"
QUEUED_BYTES = "corqtt_store_queued_bytes"
DISCARDED_QUEUES = "corqtt_store_discarded_queues"
PAGES_READ = "corqtt_store_pages_read_total"
# A dump from before groups had backlogs. The queue of an ended member is being passed on to the offline member "other".
ENDED_MEMBER = Path(__file__).with_name("ended-member.xz")


def payload_of(number: int, size: int) -> bytes:
    """The number, the size, and a filler that depends on the number."""
    return (b"%d %d " % (number, size)).ljust(size, bytes([ord("a") + number % 26]))


class Producer:
    """One connection, so its messages have an order."""

    def __init__(self, node: Broker) -> None:
        self._wire, _ = admitted(node, V5, unique("p"), clean=True, block=None)

    def offer(self, messages: Iterable[tuple[str, bytes, bytes | None]], qos: int, window: int = 50) -> list[int]:
        """Publishes each (topic, payload, properties), `window` at a time. Returns their reason codes."""
        messages, reasons = list(messages), []
        for first in range(0, len(messages), window):
            batch = list(enumerate(messages[first : first + window], 1))
            self._wire.send(*(publish(V5, topic, data, qos=qos, pid=pid, block=block) for pid, (topic, data, block) in batch))
            answers = [self._wire.expect(PUBACK if qos == 1 else PUBREC) for _ in batch]
            reasons += [answer.reason for answer in sorted(answers, key=lambda answer: answer.pid)]
            releases = [ack(PUBREL, answer.pid) for answer in answers if qos == 2 and answer.reason < 0x80]
            self._wire.send(*releases)
            for _ in releases:
                self._wire.expect(PUBCOMP)
        return reasons

    def fill(self, topic: str, numbers: Iterable[int], qos: int = 1, sizes: Sequence[int] = MIXED_SIZES) -> None:
        """Publishes these numbers, all of which must be accepted."""
        messages = ((topic, payload_of(number, sizes[number % len(sizes)]), None) for number in numbers)
        assert set(self.offer(messages, qos)) == {0}


class Consumer:
    """A persistent session. `numbers` is what its application got, in order, over all connections."""

    def __init__(self, name: str | None = None, receive_maximum: int = 20) -> None:
        self.name = name or unique("c")
        self.numbers: list[int] = []
        self.wire: Wire | None = None
        self._block = properties(session_expiry=FOREVER, receive_maximum=receive_maximum)
        self._unreleased: set[int] = set()
        self.marker_topic = f"marker/{self.name}"
        self._marker = b""

    @property
    def distinct(self) -> list[int]:
        """`numbers` without the repeats that QoS 1 allows after a reconnect."""
        return list(dict.fromkeys(self.numbers))

    def begin(self, node: Broker, *filters: str) -> Consumer:
        """Connects with Clean Start, and subscribes."""
        self.wire, _ = admitted(node, V5, self.name, clean=True, block=self._block)
        self._unreleased.clear()
        for topic_filter in (self.marker_topic, *filters):
            self.wire.subscribe(topic_filter, 2)
        return self

    def resume(self, node: Broker) -> Consumer:
        self.wire = resumed(node, V5, self.name, block=self._block)
        return self

    def leave(self) -> Consumer:
        """Disconnects, and acknowledges nothing that is still on its way."""
        self.wire.send(disconnect(V5))
        while self.wire.receive() is not None:
            pass
        self.wire.close()
        return self

    def take(self, count: int) -> Consumer:
        """Receives until it has had `count` different messages in all."""
        seen = set(self.numbers)
        while len(seen) < count:
            self._receive()
            seen.update(self.numbers[-1:])
        return self

    def drain(self, node: Broker) -> list[int]:
        """Receives all that is queued before a marker that is published at `node` now. Returns `numbers`."""
        marker = unique().encode()
        assert Producer(node).offer([(self.marker_topic, marker, None)], qos=1) == [0]
        while self._marker != marker or self._unreleased:
            self._receive()
        return self.numbers

    def _receive(self) -> None:
        packet = self.wire.receive()
        assert packet is not None, f"{self.name} was closed after {len(self.numbers)} messages"
        if packet.kind == PUBREL:
            self._unreleased.discard(packet.pid)
            self.wire.send(ack(PUBCOMP, packet.pid))
            return
        assert packet.kind == PUBLISH, packet
        if packet.topic == self.marker_topic:
            self._marker = packet.payload
        elif packet.qos == 1 or packet.pid not in self._unreleased:
            number, size = map(int, packet.payload.split(b" ", 2)[:2])
            assert packet.payload == payload_of(number, size)
            self.numbers.append(number)
        if packet.qos == 2:
            self._unreleased.add(packet.pid)
        self.wire.send(ack(PUBACK if packet.qos == 1 else PUBREC, packet.pid))


def dropped(broker: Broker, reason: str = '[^"]+') -> int:
    """The messages that all shards have dropped for this reason, or for any."""
    series = rf'^corqtt_messages_dropped_total{{[^}}]*reason="{reason}"[^}}]*}} (\d+)$'
    return sum(map(int, re.findall(series, broker.metrics_page(), re.MULTILINE)))


def await_pages(broker: Broker) -> None:
    """Shows that a test has crossed pages."""
    await_fact(lambda: broker.metric(PAGES_READ) > 1, "the broker has read pages")


def has_only(broker: Broker, messages: int) -> bool:
    """Whether the stored queues have so many messages, and none is still being deleted."""
    page = broker.metrics_page()
    return f"\n{QUEUED_MESSAGES} {messages}\n" in page and f"\n{DISCARDED_QUEUES} 0\n" in page


def checked_rows(flags: Sequence[str]) -> dict[str, int]:
    """The rows of each table of a store, which must pass `corqtt store check`."""
    done = subprocess.run([binary(), "store", "check", *flags], capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return {table: int(count) for table, count in re.findall(r"^(\S+): (\d+)$", done.stdout, re.MULTILINE)}
