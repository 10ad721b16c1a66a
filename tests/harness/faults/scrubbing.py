# SPDX-License-Identifier: Apache-2.0
"""The queues that the tests of damage store, and how a node tells what it has found."""

import contextlib

from harness import V5, Deadline, unique
from harness.cluster import get
from harness.sessions import admitted, sleeper
from harness.traffic.backups import NEVER, number_of, payload
from harness.wire import PUBACK, PUBLISH, ack, persistent, publish

WINDOW = 100
# So small that a few megabytes leave fjall's journal for its tables and blob files.
LIMITS = {"limits": {"memory-max": "96MiB"}}
# Nobody listens there, so the events stay in the store.
EVENTS = {"events": {"topics": True, "webhooks": [{"name": "hook", "url": "http://127.0.0.1:1/"}]}}
HEALING_SECONDS = 60


def store_queues(node, sessions, messages):
    """Gives each of so many new sessions so many messages. Returns their topics by client id."""
    topics = {sleeper(node, topic, **persistent(V5, NEVER)): topic for topic in [unique("t/") for _ in range(sessions)]}
    send(node, topics, range(messages))
    return topics


def send(node, topics, numbers):
    wire, _ = admitted(node, V5, unique("p"), clean=True, block=None)
    sent = [(topic, number) for number in numbers for topic in topics.values()]
    with contextlib.closing(wire):
        for first in range(0, len(sent), WINDOW):
            window = sent[first : first + WINDOW]
            wire.send(*(publish(V5, each[0], payload(*each), qos=1, pid=pid) for pid, each in enumerate(window, 1)))
            assert all(wire.expect(PUBACK).reason == 0 for _ in window)


def write_filler(node, mebibytes):
    """Makes the store write so much, and keep nothing of it."""
    wire, _ = admitted(node, V5, unique("p"), clean=True, block=None)
    with contextlib.closing(wire):
        for body in [b"x" * (1 << 20)] * mebibytes + [b""]:
            assert wire.publish("filler", body, qos=1, retain=True).reason < 0x80


def take_queue(node, name, topic):
    """The numbers of the messages that wait for a session, which must be unaltered and in order. The node may restart meanwhile."""
    numbers, deadline = [], Deadline(f"the queue of {name} ends", HEALING_SECONDS)
    while not take_until_marker(node, name, topic, numbers):
        deadline.pause()
    numbers = list(dict.fromkeys(numbers))
    assert numbers == sorted(numbers)
    return numbers


def take_until_marker(node, name, topic, numbers):
    marker, starts = unique("end/"), node.starts
    try:
        wire, _ = admitted(node, V5, name)
        with contextlib.closing(wire):
            wire.subscribe(marker, 1, amid_traffic=True)
            wire.send(publish(V5, marker, qos=1, pid=wire.pid()))
            while (packet := wire.receive()) and not (packet.kind == PUBLISH and packet.topic == marker):
                if packet.kind == PUBLISH:
                    wire.send(ack(PUBACK, packet.pid))
                    if not packet.topic.startswith("end/"):
                        numbers.append(checked(packet, topic))
    except (ConnectionError, AssertionError) as error:
        if not isinstance(error, ConnectionError) and "closed while" not in str(error):
            raise
        packet = None
    if packet is None:
        # only a restart may end the connection
        node.await_lines(lambda _: node.starts > starts, "the node has started again", HEALING_SECONDS)
    return packet is not None


def checked(message, topic):
    assert (message.topic, message.payload) == (topic, payload(topic, number_of(message)))
    return number_of(message)


def own_scrub(node, name=None, method="GET"):
    """What the node says of its own scrubber; `None` while it restarts."""
    assert node.is_running, f"the node has exited:\n{node.log_tail()}"
    with contextlib.suppress(ConnectionError):
        status, found = get(node, "/api/v1/scrub", method=method)
        return next((each for each in found if name in (None, each["node"])), None) if status == 200 else None
    return None


def scrub(node, name=None):
    """Returns the node's findings once it has finished a pass that began after this call."""
    deadline, asked = Deadline("a pass of the scrubber ends", HEALING_SECONDS), None
    while True:
        if asked is None or asked[0] != node.starts:
            starts, answer = node.starts, own_scrub(node, name, "POST")
            asked = answer and (starts, answer["last_pass"])
        elif (found := own_scrub(node, name)) and not found["running"]:
            if found["last_pass"] != asked[1]:
                return found["findings"]
            asked = None
        deadline.pause()
