# SPDX-License-Identifier: Apache-2.0
"""Sessions from listeners with `rewrite`, outside the tenants and inside one. Each has rewritten filters beside a plain one.

Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from harness import V5
from harness.broker import SpawnedBroker
from harness.servers.redis import store_flags
from harness.sessions import admitted, leave, resumed
from harness.tenants import put, received
from harness.transport import Endpoint, listener
from harness.wire import UNSUBACK, Wire, persistent, properties, unsubscribe
from releases.compatibility.content import FOREVER, SUBSCRIPTION_ID

ARCHIVE = "rewritten-filters.tar.xz"
PAIRS = [{"client": "evse/+kind/+id", "broker": "cp/+id/+kind"}]
# The client's filter, the broker's topic, and the topic under which the client gets that message.
SUBSCRIPTIONS = [
    ("evse/+/7", "cp/7/start", "evse/start/7"),
    ("cp/8/+", "cp/8/start", "cp/8/start"),
    ("$share/chargers/evse/+/9", "cp/9/start", "evse/start/9"),
]


@contextlib.contextmanager
def running(folder: Path) -> Iterator[tuple[SpawnedBroker, list[tuple[Endpoint, Endpoint]]]]:
    """The broker, which is killed at the end, and a plain and a rewriting listener for each namespace."""
    blocks = [tenant | layout for tenant in ({}, {"tenant": "acme"}) for layout in ({}, {"rewrite": PAIRS})]
    flags = [*store_flags("fjall", folder / "store"), "--node-name=single"]
    broker = SpawnedBroker(
        listeners=[("tcp", listener("tcp") | block) for block in blocks], arguments=flags, shards=2, level="info"
    )
    try:
        yield broker, list(zip(broker.endpoints[::2], broker.endpoints[1::2], strict=True))
    finally:
        broker.kill()


def publish_each(backend: Wire, payload: bytes) -> list[int]:
    return [backend.publish(topic, payload, qos=1).reason for _, topic, _ in SUBSCRIPTIONS]


def write(folder: Path) -> None:
    with running(folder) as (broker, doors):
        put(broker, "acme")
        for plain, rewriting in doors:
            charger, _ = admitted(rewriting, V5, "charger", **persistent(V5, FOREVER))
            for topic_filter, _, _ in SUBSCRIPTIONS:
                charger.subscribe(topic_filter, 1, properties(subscription_id=SUBSCRIPTION_ID))
            leave(charger)
            assert set(publish_each(admitted(plain, V5, "backend", clean=True, block=None)[0], b"queued")) == {0}


def verify(folder: Path) -> None:
    with running(folder) as (_, doors):
        for plain, rewriting in doors:
            charger, (backend, _) = resumed(rewriting, V5, "charger"), admitted(plain, V5, "backend")
            expect_each(charger, b"queued")
            assert set(publish_each(backend, b"new")) == {0}
            expect_each(charger, b"new")

            # The client ends each subscription by its own filter.
            charger.send(unsubscribe(V5, 1, *(topic_filter for topic_filter, _, _ in SUBSCRIPTIONS)))
            assert charger.expect(UNSUBACK).codes == [0] * len(SUBSCRIPTIONS)
            publish_each(backend, b"unwanted")
            assert received(charger) == []


def expect_each(charger: Wire, payload: bytes) -> None:
    messages = [charger.expect_message() for _ in SUBSCRIPTIONS]
    found = {each.topic: (each.payload, each.properties.get("subscription_id")) for each in messages}
    assert found == {topic: (payload, [SUBSCRIPTION_ID]) for _, _, topic in SUBSCRIPTIONS}
