# SPDX-License-Identifier: Apache-2.0
"""A store with delayed messages of a client, a tenant's client and the HTTP API, which are overdue by now.

Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from harness import V5
from harness.broker import SpawnedBroker
from harness.http import Api
from harness.servers.redis import store_flags
from harness.sessions import resumed, sleeper
from harness.tenants import door, listeners, put
from harness.wire import opened, persistent, properties

ARCHIVE = "delayed.tar.xz"
# Each was written when its format was new, before any release had it.
FORMAT_1 = Path(__file__).with_name("delayed-format-1.tar.xz")
FORMAT_2 = Path(__file__).with_name("delayed-format-2.tar.xz")
FOREVER = persistent(V5, 2**32 - 1)
TENANTS = (None, "acme")
PROPERTIES = {"message_expiry": 600, "content_type": "text/plain"}
SUBSCRIBERS = "subscribers.txt"


@contextlib.contextmanager
def running(folder: Path) -> Iterator[SpawnedBroker]:
    """The broker is killed at the end."""
    flags = [*store_flags("redb", folder / "store"), "--node-name=single"]
    broker = SpawnedBroker(listeners=listeners(), arguments=flags, shards=2, level="info")
    try:
        yield broker
    finally:
        broker.kill()


def write(folder: Path, start: int = 0) -> None:
    """With the present Unix time as `start`, the queues have format 2."""
    with running(folder) as broker:
        put(broker, "acme")
        (folder / SUBSCRIBERS).write_text(" ".join(sleeper(door(broker, tenant), "job", **FOREVER) for tenant in TENANTS))
        for tenant in TENANTS:
            (wire, _), topic = opened(door(broker, tenant), V5, "device"), f"$delayed/{start + 7}/job"
            assert wire.publish(topic, str(tenant).encode(), qos=2, block=properties(**PROPERTIES)).reason == 0
        Api(broker).post("/api/v1/mqtt/message", {"topic_name": f"$delayed/{start + 11}/job", "payload": "api", "qos": 1})


def verify(folder: Path) -> None:
    with running(folder) as broker:
        names = (folder / SUBSCRIBERS).read_text().split()
        wires = [resumed(door(broker, tenant), V5, name, **FOREVER) for tenant, name in zip(TENANTS, names, strict=True)]
        for tenant, wire, others in zip(TENANTS, wires, ({b"api"}, set()), strict=True):
            # overdue messages of different shards come in any order
            arrived = {message.payload: message for message in (wire.expect_message() for _ in range(1 + len(others)))}
            message = arrived.pop(str(tenant).encode())
            assert (message.topic, message.qos, set(arrived)) == ("job", 2, others)
            assert message.properties["content_type"] == PROPERTIES["content_type"]
            assert 500 < message.properties["message_expiry"] <= PROPERTIES["message_expiry"]
