# SPDX-License-Identifier: Apache-2.0
"""Devices with a retained will, and what the cluster does with it."""

import collections
import re

from harness import V5, Deadline, unique
from harness.sessions import admitted
from harness.wire import opened, properties, will_of

CLEAN = {"clean": True, "block": None}


class Watcher:
    """A subscriber that checks the order of all that it reads."""

    def __init__(self, node, base):
        self.base = base
        self.wire, _ = opened(node, keep_alive=0)
        self.wire.subscribe(f"{base}/#", amid_traffic=True)
        self.last = {}
        self.online = {}
        self.counts = collections.Counter()

    def read(self):
        message = self.wire.expect_message()
        topic, (word, turn) = message.topic, message.payload.split()
        if word == b"online":
            self.online[topic] = max(int(turn), self.online.get(topic, 0))
        elif word == b"offline":
            assert int(turn) >= self.online.get(topic, 0), f"{topic}: will {turn} after online {self.online[topic]}"
        self.last[topic] = message.payload
        self.counts[topic, message.payload] += 1

    def await_all(self, topics, payload):
        for topic in topics:
            while not self.counts[topic, payload]:
                self.read()

    def catch_up(self, nodes):
        """Reads what these nodes have published so far."""
        for node in nodes:
            topic = f"{self.base}/{unique('end')}"
            opened(node)[0].publish(topic, b"end 0", qos=1)
            self.await_all([topic], b"end 0")


def await_retained(nodes, base, wanted):
    for node in nodes:
        deadline = Deadline("the last word is retained")
        while True:
            watcher = Watcher(node, base)
            while not wanted.keys() <= watcher.last.keys():
                watcher.read()
            watcher.wire.close()
            if wanted.items() <= watcher.last.items():
                break
            deadline.pause()


def device(node, topic, turn, client_id=None, *, reports=True, delay=0, **session):
    """A connection with a client id of its own. Its will is `offline TURN`, and it retains `online TURN`."""
    will = will_of(V5, topic, b"offline %d" % turn, properties(will_delay=delay))
    name = unique("c") if client_id is None else client_id
    wire, _ = admitted(node, V5, name, will=will, will_qos=1, will_retain=True, **CLEAN | session)
    if reports:
        wire.publish(topic, b"online %d" % turn, qos=1, retain=True)
    return wire


def await_replicated(node):
    """Behind this SUBACK every node has the wills of this one."""
    admitted(node, V5, unique("c"), **CLEAN)[0].subscribe(unique("t/"))


def await_wills_left(node, count):
    deadline = Deadline(f"{count} wills are left", 60)
    while node.metric("corqtt_table_rows", table="wills") != count:
        deadline.pause()


def await_superseded(nodes, count):
    """Metrics are cached for a moment."""
    deadline = Deadline(f"{count} wills are counted as superseded")
    while sum(map(int, re.findall(r'reason="will-superseded"} (\d+)', "".join(node.metrics_page() for node in nodes)))) != count:
        deadline.pause()


def await_end(wire):
    while wire.receive():
        pass
    wire.close()
