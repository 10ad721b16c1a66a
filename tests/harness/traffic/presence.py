# SPDX-License-Identifier: Apache-2.0
"""Devices with the retained will `offline`, which retain `online` after their CONNACK."""

import contextlib
import selectors
from collections.abc import Callable, Collection
from typing import Any

from harness import V5, V311, Deadline
from harness.broker import Broker
from harness.wire import CONNACK, Wire, connect, publish, will_of

UNSTORED = "will-unstored"
# How many CONNECTs of a storm are unanswered at a time.
WINDOW = 100


def asking(broker: Broker, topic: str, client_id: str | None = None, version: int = V5, **settings: Any) -> Wire:
    """A device that has sent its CONNECT. Its client id is its topic by default."""
    wire = Wire(broker, version)
    settings = {"will": will_of(version, topic, b"offline"), "will_retain": True, "keep_alive": 0} | settings
    wire.send(connect(version, topic if client_id is None else client_id, **settings))
    return wire


def online(broker: Broker, topic: str, client_id: str | None = None, version: int = V5, **settings: Any) -> Wire:
    """A device whose `online` is acknowledged."""
    wire = asking(broker, topic, client_id, version, **settings)
    assert wire.expect(CONNACK).reason == 0
    assert wire.publish(topic, b"online", qos=1, retain=True).reason < 0x80
    return wire


def fleet(broker: Broker, prefix: str, count: int) -> dict[str, Wire]:
    """Devices by topic, with clean sessions of both versions and wills of each QoS."""
    topics = [f"{prefix}/{number}" for number in range(count)]
    return {topic: online(broker, topic, version=(V5, V311)[at % 2], will_qos=at % 3) for at, topic in enumerate(topics)}


def storm(broker: Broker, prefix: str, count: int, kill_after: int, kill: Callable[[], None]) -> set[str]:
    """Connects `count` devices, and calls `kill` at CONNACK number `kill_after`. Returns the topics of all that got a CONNACK."""
    waiting = [f"{prefix}/{number}" for number in range(count)]
    admitted: set[str] = set()
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as stack:
        deadline = Deadline("the answers to a storm", 120)
        while waiting or selector.get_map():
            while waiting and len(selector.get_map()) < WINDOW:
                wire = asking(broker, topic := waiting.pop(), will_qos=len(waiting) % 3)
                stack.callback(wire.close)
                selector.register(wire.socket, selectors.EVENT_READ, (topic, wire))
            for key, _ in selector.select(deadline.left()):
                selector.unregister(key.fileobj)
                topic, wire = key.data
                if (connack := wire.receive()) is not None and connack.reason == 0:
                    wire.send(publish(V5, topic, b"online", retain=True))
                    admitted.add(topic)
                    if len(admitted) == kill_after:
                        kill()
                        waiting.clear()
    assert len(admitted) >= kill_after
    return admitted


def await_status(broker: Broker, topic_filter: str, topics: Collection[str], status: bytes, **login: Any) -> None:
    """Returns once a new subscriber gets `status` as the retained message of each of the `topics`."""
    deadline = Deadline("", 60)
    while True:
        found = statuses(broker, topic_filter, **login)
        wrong = {topic: found.get(topic) for topic in topics if found.get(topic) != status}
        if not wrong:
            return
        deadline.what = f"{status!r} for {len(wrong)} of {len(topics)} devices, such as {sorted(wrong.items())[:5]}"
        deadline.pause()


def statuses(broker: Broker, topic_filter: str, **login: Any) -> dict[str, bytes]:
    """The retained messages that a new subscriber has got when they pause."""
    found = {}
    with contextlib.closing(Wire(broker, V5)) as wire, selectors.DefaultSelector() as selector:
        wire.connect(**login)
        wire.subscribe(topic_filter, amid_traffic=True)
        selector.register(wire.socket, selectors.EVENT_READ)
        while wire.buffered() or selector.select(0.1):
            if (message := wire.expect_message()).retain:
                found[message.topic] = message.payload
    return found


def unstored(broker: Broker) -> int:
    """How many CONNACKs did not wait for their will."""
    lines = broker.metrics_page().splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith("corqtt_limits_reached_total") and UNSTORED in line)
