# SPDX-License-Identifier: Apache-2.0
"""The fixtures with long queues: two sessions have the same QoS 2 messages, and the first has some of them in flight.

Fixtures are written once, so the names and messages here must not change.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path

from harness.broker import Broker, SpawnedBroker
from harness.releases import archives
from harness.servers.redis import Redis
from harness.traffic.backlog import Consumer, Producer
from harness.wire import PUBLISH

MESSAGES = 400
NAMES = ("backlog-connected", "backlog-offline")
IN_FLIGHT = 5


def file_name(way: str) -> str:
    return "backlog-redis.xz" if way == "redis" else f"backlog-{way}.tar.xz"


def write(flags: Sequence[str]) -> None:
    broker = SpawnedBroker(arguments=flags, shards=2)
    try:
        connected, offline = (Consumer(name, IN_FLIGHT).begin(broker, "backlog") for name in NAMES)
        offline.leave()
        Producer(broker).fill("backlog", range(MESSAGES), qos=2)
        for _ in range(IN_FLIGHT):
            connected.wire.expect(PUBLISH)
    finally:
        broker.kill()


def unpack(folder: Path, way: str, path: Path, redis: Redis | None) -> None:
    if redis is None:
        archives.unpack(folder / file_name(way), path)
    else:
        archives.import_keys(redis, folder / file_name(way))


def drain(broker: Broker) -> Iterator[list[int]]:
    """The numbers that each session gets."""
    for name in NAMES:
        yield Consumer(name).resume(broker).drain(broker)
