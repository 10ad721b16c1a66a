# SPDX-License-Identifier: Apache-2.0
"""Large messages from one publisher to one subscriber."""

import functools
import random
from collections.abc import Iterator

from harness import V311
from harness.wire import publish
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, scenario

KIB = 1024


@scenario(50, "messages", mosquitto=True)
def large(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    publisher, subscriber = rig.client(broker), rig.client(broker)
    subscriber.subscribe("camera")

    def pass_on(packets: list[bytes]) -> None:
        for number in range(count):
            publisher.send(packet := packets[number % len(packets)])
            assert len(subscriber.expect_message().payload) > len(packet) - KIB

    mixed = random.Random(0).sample(range(256, 1000), 25)
    for name, sizes in (("256 KiB each", [256]), ("1,000 KiB each", [1000]), ("sizes between those", mixed)):
        packets = [publish(V311, "camera", bytes(size * KIB)) for size in sizes]
        yield Timing(f"CPU: {name}", cpu_seconds([broker], functools.partial(pass_on, packets)))
