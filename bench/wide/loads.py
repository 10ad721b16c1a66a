# SPDX-License-Identifier: Apache-2.0
"""Traffic that several scenarios use. Packets are encoded before the clock starts."""

import contextlib
import itertools
import select
from collections.abc import Iterable, Sequence

from harness import V311
from harness.broker import Broker
from harness.wire import PUBACK, PUBLISH, SUBACK, Wire, ack, connect, publish, subscribe

PAYLOAD = b"x" * 64
# Messages that a publisher has in flight, and clients that connect at once.
WINDOW = 250
STALL_SECONDS = 30


def publishes(topics: Iterable[str], *, retain: bool = False) -> list[bytes]:
    return [publish(V311, topic, PAYLOAD, qos=1, pid=at % WINDOW + 1, retain=retain) for at, topic in enumerate(topics)]


def send_all(publisher: Wire, packets: Sequence[bytes]) -> None:
    """Returns at the last PUBACK."""
    for window in itertools.batched(packets, WINDOW, strict=False):
        publisher.send(*window)
        for _ in window:
            publisher.expect(PUBACK)


def receive_all(subscriber: Wire, count: int) -> None:
    """Acknowledges the QoS 1 messages of each read together."""
    acks = []
    for left in reversed(range(count)):
        acks.append(ack(PUBACK, subscriber.expect(PUBLISH).pid))
        if not left or not subscriber.buffered():
            subscriber.send(*acks)
            acks.clear()


def work_off(publisher: Wire, workers: Sequence[Wire], packets: Sequence[bytes]) -> None:
    """The workers acknowledge each job as it comes. Returns when all are done, and the publisher has had its PUBACKs."""
    by_socket = {wire.socket: wire for wire in (publisher, *workers)}
    for window in itertools.batched(packets, WINDOW, strict=False):
        publisher.send(*window)
        left = 2 * len(window)
        while left:
            readable = select.select(by_socket, [], [], STALL_SECONDS)[0]
            assert readable, "the jobs have stalled"
            for wire in map(by_socket.__getitem__, readable):
                found = [wire.receive()]
                while wire.buffered():
                    found.append(wire.receive())
                left -= len(found)
                if wire is not publisher:
                    wire.send(*(ack(PUBACK, job.pid) for job in found if job.kind == PUBLISH))


def leave_sessions(brokers: Sequence[Broker], count: int) -> None:
    """The offline session `device-N` subscribes to `cmd/N/#` and `cmd/all`."""
    for numbers in itertools.batched(range(count), WINDOW, strict=False):
        with contextlib.ExitStack() as stack:
            wires = [stack.enter_context(contextlib.closing(Wire(brokers[number % len(brokers)], V311))) for number in numbers]
            for number, wire in zip(numbers, wires, strict=True):
                filters = subscribe(V311, 1, (f"cmd/{number}/#", 1), ("cmd/all", 1))
                wire.send(connect(V311, f"device-{number}", clean=False), filters)
            for wire in wires:
                assert wire.receive().reason == 0
                wire.expect(SUBACK)


def leave_fleet(brokers: Sequence[Broker], publisher: Wire, count: int) -> None:
    """Offline devices, each with a retained status and two queued commands."""
    leave_sessions(brokers, count)
    send_all(publisher, publishes((f"status/{number}" for number in range(count)), retain=True))
    send_all(publisher, publishes(f"cmd/{number}/set" for number in range(count) for _ in range(2)))
