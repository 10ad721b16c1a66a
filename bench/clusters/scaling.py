# SPDX-License-Identifier: Apache-2.0
"""Loads that show whether a cost grows with the number of shards: many filters, and batches that cross shards or nodes."""

import contextlib
import itertools
import time
from collections.abc import Iterator, Sequence

from harness import V311, Deadline, unique
from harness.broker import SpawnedBroker, cpu_ns
from harness.cluster import get
from harness.wire import PUBACK, SUBACK, Wire, ack, opened, publish, subscribe

# A broker may take minutes for the filters of all clients.
SUBACK_SECONDS = 600
# A broker is at rest when it uses less than this share of a core for this long.
REST_SHARE, REST_SECONDS = 0.05, 0.3


def device_filters(device: int, count: int) -> list[str]:
    """Half of them are exact and half end in `#`. No two devices share a filter."""
    return [f"fleet/dev{device}-{number}/{'cmd' if number % 2 else 'config/#'}" for number in range(count)]


@contextlib.contextmanager
def connected(broker: SpawnedBroker, count: int) -> Iterator[list[Wire]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(contextlib.closing(opened(broker, V311, keep_alive=0)[0])) for _ in range(count)]


def subscribe_devices(devices: Sequence[Wire], filters: int, at_a_time: int) -> None:
    """Each device sends one SUBSCRIBE. The next `at_a_time` devices begin when the former ones have their SUBACKs."""
    packets = [
        subscribe(V311, 1, *((topic_filter, 1) for topic_filter in device_filters(device, filters)))
        for device in range(len(devices))
    ]
    for first in range(0, len(devices), at_a_time):
        group = slice(first, first + at_a_time)
        for wire, packet in zip(devices[group], packets[group], strict=True):
            wire.send(packet)
        for wire in devices[group]:
            answer = wire.receive(SUBACK_SECONDS)
            assert answer and answer.kind == SUBACK and answer.codes == [1] * filters, f"a SUBSCRIBE was answered with {answer}"


def await_rest(pid: int) -> None:
    """Waits for the work that follows a SUBACK, such as the search for retained messages."""
    deadline = Deadline("the broker comes to rest", SUBACK_SECONDS)
    while deadline.left():
        before = cpu_ns(pid)
        time.sleep(REST_SECONDS)
        if cpu_ns(pid) - before < REST_SHARE * REST_SECONDS * 1e9:
            return


def retain_states(broker: SpawnedBroker, devices: int) -> None:
    """Retains ten topics for each device, beside those of its filters."""
    with connected(broker, 1) as (wire,):
        for device in range(devices):
            wire.send(*(publish(V311, f"fleet/dev{device}-{number}/state", b"on", retain=True) for number in range(10)))
        wire.expect_alive()
    await_rest(broker.process.pid)


class CrossingPair:
    """A publisher and a QoS 0 subscriber on different shards.

    One batch is in flight at a time, and the publisher's shard reads it in one piece. A batch therefore has the same size
    with any number of shards, however the threads are scheduled.
    """

    def __init__(self, broker: SpawnedBroker, stack: contextlib.ExitStack) -> None:
        def client() -> tuple[Wire, int]:
            client_id = unique()
            wire, _ = opened(broker, V311, client_id, keep_alive=0)
            stack.callback(wire.close)
            return wire, get(broker, f"/api/v1/mqtt/clients/{client_id}")[1]["shard"]

        self.publisher, home = client()
        self.subscriber = next(wire for wire, shard in (client() for _ in itertools.count()) if shard != home)
        self.topic = unique("bench/")
        self.subscriber.subscribe(self.topic)

    def run(self, batches: int, size: int, payload_bytes: int) -> None:
        batch = b"".join(publish(V311, self.topic, b"%0*d" % (payload_bytes, number)) for number in range(size))
        for _ in range(batches):
            self.publisher.send(batch)
            assert read(self.subscriber, len(batch)) == batch, "the subscriber got other messages than were published"


class RemotePair:
    """A publisher and a subscriber on different nodes, with one batch in flight as in `CrossingPair`. `qos` is 0 or 1."""

    def __init__(self, source: SpawnedBroker, sink: SpawnedBroker, qos: int, stack: contextlib.ExitStack) -> None:
        (self.publisher,), (self.subscriber,) = (stack.enter_context(connected(node, 1)) for node in (source, sink))
        self.topic, self.qos = "bench/remote", qos
        self.subscriber.subscribe(self.topic, qos)

    def run(self, batches: int, size: int, payload_bytes: int) -> None:
        payloads = [b"%0*d" % (payload_bytes, number) for number in range(size)]
        numbered = enumerate(payloads, 1)
        batch = b"".join(publish(V311, self.topic, each, qos=self.qos, pid=pid if self.qos else None) for pid, each in numbered)
        pubacks = b"".join(ack(PUBACK, pid) for pid in range(1, size + 1))
        for _ in range(batches):
            self.publisher.send(batch)
            messages = [self.subscriber.expect_message(acknowledge=False) for _ in payloads]
            assert [message.payload for message in messages] == payloads, "the subscriber got other messages than were published"
            if self.qos:
                self.subscriber.send(b"".join(ack(PUBACK, message.pid) for message in messages))
                assert read(self.publisher, len(pubacks)) == pubacks, "the publisher got other answers than its PUBACKs"


def read(wire: Wire, count: int) -> bytes:
    received = b""
    while len(received) < count:
        more = wire.socket.recv(count - len(received))
        assert more, "the broker closed the connection"
        received += more
    return received
