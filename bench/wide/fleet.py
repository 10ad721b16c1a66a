# SPDX-License-Identifier: Apache-2.0
"""The commonest load: each device sends one QoS 1 message a second, and a persistent session reads them all.

Nothing reaches the disk, and the time goes to wake-ups. mosquitto has two for each message. So has one shard; a message
that changes shards takes four, because its PUBACK waits for the reader's.
"""

import selectors
import time
from collections.abc import Iterator, Sequence

from floors import ANSWERED, bare
from harness import V311, Deadline
from harness.broker import Broker
from harness.wire import PUBACK, Wire, ack, publish, take_packet
from wide.loads import PAYLOAD
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, scenario

SECONDS = 2
PUBACK_BYTES = 4


def send_steadily(devices: Sequence[Wire], reader: Wire, seconds: int) -> None:
    """Spreads the messages evenly, and returns when all are read and acknowledged."""
    packets = [publish(V311, f"fleet/{number}", PAYLOAD, qos=1, pid=1) for number in range(len(devices))]
    count, received = seconds * len(devices), bytearray()
    sent = read = acknowledged_bytes = 0
    with selectors.DefaultSelector() as selector:
        for wire in (reader, *devices):
            selector.register(wire.socket, selectors.EVENT_READ, wire)
        began, deadline = time.perf_counter(), Deadline("every message is read and acknowledged")
        while read < count or acknowledged_bytes < count * PUBACK_BYTES:
            wait = began + sent / len(devices) - time.perf_counter() if sent < count else deadline.left()
            if wait <= 0:
                devices[sent % len(devices)].send(packets[sent % len(devices)])
                sent += 1
            # epoll counts whole milliseconds, and would send the messages of a large fleet in bursts
            for key, _ in selector.select(wait if wait > 0.001 else 0):
                data = key.data.socket.recv(1 << 16)
                assert data, "the broker closed a connection"
                if key.data is not reader:
                    acknowledged_bytes += len(data)
                    continue
                received += data
                while packet := take_packet(received, V311):
                    reader.send(ack(PUBACK, packet.pid))
                    read += 1


def cpu_per_message(rig: Rig, broker: Broker, count: int) -> float:
    (reader := rig.client(broker, "reader", clean=False)).subscribe("#", 1)
    devices = [rig.client(broker, f"device-{number}") for number in range(count)]
    send_steadily(devices, reader, 1)
    return cpu_seconds([broker], lambda: send_steadily(devices, reader, SECONDS)) / (SECONDS * count)


@scenario(500, "devices", mosquitto=True)
def fleet(rig: Rig, count: int) -> Iterator[Timing]:
    seconds = cpu_per_message(rig, rig.broker(), count)
    # A message and its acknowledgement each wake a shard. Half of the messages also go to the reader's shard and back.
    own, other = (bare("hops", rig.folder, path, rate=count, seconds=1)["cpu_us"] / 1e6 for path in (ANSWERED, "s0,t0,s0"))
    floor = ("bare", own + (own + other) / 2)
    yield Timing("CPU: a message a second from each, to a persistent reader", seconds, floor)
