# SPDX-License-Identifier: Apache-2.0
"""Numbered messages that are published while a backup is taken, and what a restored broker must have of them."""

import collections
import contextlib
import itertools
import select
import threading
from concurrent.futures import ThreadPoolExecutor

from harness import LARGE_DEADLINE, V5, Deadline, unique
from harness.sessions import admitted, resumed, sleeper
from harness.wire import PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, Wire, ack, properties, publish, subscribe

WINDOW = 10
# A message lies in its queue's entry, is shared between queues, or is always a body of its own.
SIZES = (20, 300, 20, 20, 5000)
NEVER = 0xFFFFFFFF


def payload(topic, number):
    return f"{number} {topic}".encode().ljust(SIZES[number % len(SIZES)])


def send_window(wire, topic, qos, first):
    """Publishes `WINDOW` messages at once, and completes their flows."""
    pids = range(1, WINDOW + 1)
    wire.send(*(publish(V5, topic, payload(topic, first + pid - 1), qos=qos, pid=pid) for pid in pids))
    assert all(wire.expect(PUBACK if qos == 1 else PUBREC).reason == 0 for _ in pids)
    if qos == 2:
        wire.send(*(ack(PUBREL, pid) for pid in pids))
        assert all(wire.expect(PUBCOMP).reason == 0 for _ in pids)


def queued(node, name):
    """Resumes a session, and takes all messages that wait for it."""
    wire, marker, messages = resumed(node, V5, name), unique("end/"), []
    wire.subscribe(marker, 1, amid_traffic=True)
    publisher, _ = admitted(node, V5, unique("p"), clean=True, block=None)
    publisher.publish(marker, qos=1)
    with contextlib.closing(wire), contextlib.closing(publisher):
        while (packet := wire.receive()).kind != PUBLISH or packet.topic != marker:
            if packet.kind == PUBLISH:
                messages.append(packet)
            answer(wire, packet)
    return messages


def backlog(node, members, acknowledged):
    """Resumes the members of a group, and takes messages until all acknowledged ones have come, and then up to a marker."""
    missing = {(topic, number) for topic, count in acknowledged.items() for number in range(count)}
    messages, deadline = [], Deadline("the group gets all messages", LARGE_DEADLINE)
    wires = [resumed(node, V5, name) for name in members]

    def take(wire):
        packet = wire.receive()
        answer(wire, packet)
        if packet.kind == PUBLISH and packet.topic != marker:
            messages.append(packet)
            missing.discard((packet.topic, number_of(packet)))
        return packet

    marker = unique("end/")
    while missing:
        ready = select.select([wire.socket for wire in wires], [], [], 0 if any(map(Wire.buffered, wires)) else deadline.left())[0]
        for wire in wires:
            if wire.buffered() or wire.socket in ready:
                take(wire)
    for wire in wires:
        with contextlib.closing(wire):
            wire.send(subscribe(V5, 1, (marker, 1)), publish(V5, marker))
            while getattr(take(wire), "topic", None) != marker:
                pass
    return messages


def answer(wire, packet):
    if packet.kind == PUBREL:
        wire.send(ack(PUBCOMP, packet.pid))
    elif packet.kind == PUBLISH and packet.qos:
        wire.send(ack(PUBACK if packet.qos == 1 else PUBREC, packet.pid))


class Traffic:
    """A QoS 1 and a QoS 2 publisher on each node. Each node has a subscriber and a member of a shared group, which
    acknowledge nothing. In a cluster, one of each keeps moving."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.subscribers = [sleeper(node, "load/#") for node in nodes]
        self.members = [sleeper(node, "$share/group/load/#") for node in nodes]
        self.acknowledged = {f"load/{place}/{qos}": 0 for place in range(len(nodes)) for qos in (1, 2)}
        self._stop, self._publishing = threading.Event(), threading.Event()

    @contextlib.contextmanager
    def running(self):
        moving = [self.subscribers[0], self.members[0]] if len(self.nodes) > 1 else []
        with ThreadPoolExecutor(len(self.acknowledged) + len(moving)) as pool:
            tasks = [pool.submit(self._publish, topic) for topic in self.acknowledged]
            tasks += [pool.submit(keep_moving, self.nodes, name, self._stop) for name in moving]
            try:
                yield
            finally:
                self._stop.set()
                self._publishing.set()
                for task in tasks:
                    task.result()

    def publish(self):
        """Lets the publishers run, and returns what is acknowledged once each has made progress."""
        self._publishing.set()
        self._await_progress()
        return dict(self.acknowledged)

    def back_up(self, operator):
        """What was acknowledged before a backup began, and the backup. The publishers run from shortly before its snapshots
        until shortly after, or a slow download would make the next one larger."""
        acknowledged = self.publish()
        with operator.download(self.nodes[-1]) as response:
            self._await_progress()
            self._publishing.clear()
            return acknowledged, response.read()

    def _await_progress(self):
        before, deadline = dict(self.acknowledged), Deadline("every publisher gets acknowledgements")
        while any(self.acknowledged[topic] < count + 2 * WINDOW for topic, count in before.items()):
            deadline.pause()

    def _publish(self, topic):
        place, qos = map(int, topic.split("/")[1:])
        wire, _ = admitted(self.nodes[place], V5, unique("p"))
        with contextlib.closing(wire):
            while self._publishing.wait() and not self._stop.is_set():
                send_window(wire, topic, qos, self.acknowledged[topic])
                self.acknowledged[topic] += WINDOW

    def check(self, nodes, acknowledged):
        """Each subscriber, and the group as a whole, gets what was acknowledged from these restored nodes."""
        for name, node in zip(self.subscribers, itertools.cycle(nodes)):
            check_numbers(queued(node, name), acknowledged)
        of_group = backlog(nodes[0], self.members, acknowledged)
        # a group has no order among its members
        check_numbers(sorted(of_group, key=number_of), acknowledged)


def keep_moving(nodes, name, stop):
    for node in itertools.takewhile(lambda _: not stop.is_set(), itertools.cycle(nodes)):
        resumed(node, V5, name, block=properties(session_expiry=NEVER, receive_maximum=3)).close()


def number_of(message):
    return int(message.payload.split()[0])


def check_numbers(messages, acknowledged):
    """All acknowledged messages are there in their order, and none with QoS 2 twice."""
    by_topic = collections.defaultdict(list)
    for message in messages:
        assert message.payload == payload(message.topic, number_of(message))
        by_topic[message.topic].append(number_of(message))
    for topic, count in acknowledged.items():
        numbers = by_topic[topic] if topic.endswith("/2") else list(dict.fromkeys(by_topic[topic]))
        assert numbers == sorted(set(numbers)), topic
        assert numbers[:count] == list(range(count)), topic
