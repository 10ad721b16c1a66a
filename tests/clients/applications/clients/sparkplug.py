# SPDX-License-Identifier: Apache-2.0
"""A Sparkplug host, edge or plant of pysparkplug: ROLE PORT [ARGUMENT...]. An empty client id is the library's default."""

import itertools
import os
import sys
import threading
import time

import pysparkplug as sp

HOST, GROUP = "127.0.0.1", "plant"
STATE = sp.Topic(message_type=sp.MessageType.STATE, sparkplug_host_id="scada")
QOS_0, QOS_1 = sp.QoS.AT_MOST_ONCE, sp.QoS.AT_LEAST_ONCE


def say(*words):
    # One write, because several threads report.
    os.write(1, " ".join(map(str, words)).encode() + b"\n")


def metric(name, value):
    return sp.Metric(timestamp=sp.get_current_timestamp(), name=name, datatype=sp.DataType.STRING, value=value)


def value_of(payload):
    """The bdSeq of a birth or death, or else the first metric."""
    metrics = [payload.bd_seq_metric] if isinstance(payload, sp.NDeath) else payload.metrics
    return next((each for each in metrics if each.name == "bdSeq"), metrics[0]).value


class Host:
    """Reports what the edges send. Each line of its input becomes a command to the edge `edge`."""

    def __init__(self, port, client_id="", seconds_per_message="0"):
        self.client, self.seconds_per_message = sp.Client(client_id), float(seconds_per_message)
        # STATE's timestamp tells connections apart; counting makes it predictable.
        self.connections = itertools.count(1)
        self.connection = 0
        self.client.subscribe(sp.Topic(group_id=GROUP, message_type="#"), QOS_0, self.on_message)
        self.client.subscribe(STATE, QOS_1, self.on_state)
        self.client.set_will(self.state(1, online=False))
        self.client.connect(HOST, port=port, callback=self.on_connect)
        topic = sp.Topic(message_type=sp.MessageType.NCMD, group_id=GROUP, edge_node_id="edge")
        for line in sys.stdin:
            command = sp.NCmd(timestamp=sp.get_current_timestamp(), metrics=(metric("text", line.strip()),))
            self.client.publish(sp.Message(topic, command, QOS_0, retain=False), include_dtypes=True)

    def state(self, connection, online):
        return sp.Message(STATE, sp.State(timestamp=connection, online=online), QOS_1, retain=True)

    def on_connect(self, client):
        self.connection = next(self.connections)
        client.publish(self.state(self.connection, online=True))
        client.set_will(self.state(self.connection + 1, online=False))

    def on_state(self, client, message):
        if message.payload.online:
            say("online", message.payload.timestamp)
        else:
            # Sparkplug requires a host to contradict its own will.
            client.publish(self.state(self.connection, online=True))

    def on_message(self, _client, message):
        time.sleep(self.seconds_per_message)
        say("got", message.topic.message_type, message.topic.edge_node_id, value_of(message.payload))


def edge(port, client_id=""):
    """Reports the host's STATE, and answers each command with its metrics."""

    def on_command(node, message):
        node.update(message.payload.metrics)

    def on_state(_node, message):
        say("host", "online" if message.payload.online else "offline", message.payload.timestamp)

    node = sp.EdgeNode(GROUP, "edge", [metric("text", "")], sp.Client(client_id), on_command)
    node.subscribe(STATE, QOS_1, on_state)
    node.connect(HOST, port=port)
    sys.stdin.read()


def plant(port, count, birth_bytes):
    """Edges that each send a birth as soon as the host is online."""
    online, watcher = threading.Event(), sp.Client()
    nodes = [sp.EdgeNode(GROUP, f"edge{at}", [metric("text", "x" * int(birth_bytes))]) for at in range(int(count))]
    watcher.subscribe(STATE, QOS_1, lambda _client, message: message.payload.online and online.set())
    watcher.connect(HOST, port=port, callback=lambda _client: say("waiting"))
    online.wait()
    for node in nodes:
        node.connect(HOST, port=port)
    sys.stdin.read()


if __name__ == "__main__":
    {"host": Host, "edge": edge, "plant": plant}[sys.argv[1]](int(sys.argv[2]), *sys.argv[3:])
