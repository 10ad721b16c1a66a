# SPDX-License-Identifier: Apache-2.0
"""Presence events: a single broker's ledger, a node's ledger in Raft, and what waits for their webhook."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness import V5
from harness.broker import SpawnedBroker
from harness.cluster import Cluster
from harness.outputs.presence import until
from harness.servers.receiver import Receiver
from harness.servers.redis import store_flags
from harness.wire import UNSUBACK, opened, unsubscribe

ARCHIVE = "events.tar.xz"
KINDS = ("single", "cluster")
# From 0.7.0 on, the events wait in the store. The fixtures of earlier releases have none.
STORE = "fjall"
STORY = ["client.connected", "session.subscribed", "message.publish", "session.unsubscribed", "client.disconnected"]


@contextlib.contextmanager
def running(folder: Path, kind: str, receiver: Receiver, store: str, *, is_new: bool = False) -> Iterator[SpawnedBroker]:
    """The broker is killed at the end."""
    webhook = receiver.webhook(events=STORY, topics=["kept"], batch=100)
    settings = {"events": {"path": str(folder / kind), "webhooks": [webhook]}}
    if kind == "single":
        flags = [*store_flags(store, folder / "store"), "--node-name=single"]
        broker = SpawnedBroker(conf=yaml.safe_dump(settings), arguments=flags, level="info")
    else:
        (broker,) = Cluster(1, directory=folder, store=store, at_once=is_new, more=settings, level="info").nodes
    try:
        yield broker
    finally:
        broker.kill()


def write(folder: Path, kind: str) -> None:
    """`early` is in a node's snapshot, and `late` in its log. Both stay connected, and `gone` leaves."""
    with contextlib.ExitStack() as clients, running(folder, kind, Receiver(), STORE, is_new=True) as broker:
        for name in ("early", "gone", "late"):
            wire = clients.enter_context(contextlib.closing(opened(broker, V5, name, username="ann", keep_alive=0)[0]))
            wire.subscribe("a/#", 1)
            wire.publish("kept", name.encode(), qos=1)
            wire.send(unsubscribe(V5, 9, "a/#"))
            wire.expect(UNSUBACK)
            if name == "gone":
                wire.close()
            while kind == "cluster" and not broker.metric("corqtt_raft_snapshot_index"):
                opened(broker, V5, "filler", username="x" * 60_000)[0].close()
                until(lambda: not broker.metric("corqtt_events_held_bytes"), "the filler is recorded")
        age = broker.metric("corqtt_webhook_buffer_age_seconds")
        until(lambda: broker.metric("corqtt_webhook_buffer_age_seconds") > age + 1, "the last events have waited a second")
