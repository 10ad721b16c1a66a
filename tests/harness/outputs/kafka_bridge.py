# SPDX-License-Identifier: Apache-2.0
"""What the tests of the Kafka bridge share: its file, its login, numbered messages, and a gate before Kafka."""

import base64
import contextlib
import selectors
import socket
import threading
from pathlib import Path

import yaml

from harness import unique
from harness.certificates import authority
from harness.ports import free_ports
from harness.servers.kafka import PASSWORD, USERNAME
from harness.servers.redis import store_flags
from harness.transport import LOOPBACK
from harness.waiting import await_fact
from harness.wire import PUBACK, publish

# Messages that a publisher has in flight.
WINDOW = 200


class Bridge:
    """The settings of a bridge with a Kafka topic and a directory of its own; brokers that start one after the other may
    share them. `options` go into `kafka-options`, other keywords to the top level, each with `_` for `-`."""

    def __init__(self, directory, address, *, is_async=False, options=None, buffer=None, **settings):
        self.topic = (options or {}).get("topic", unique("t"))
        self.directory = Path(directory, unique("bridge"))
        self.directory.mkdir()
        self.settings = {
            "kafka-options": {"brokers": [address], "topic": self.topic, "async": is_async, **(options or {})},
            "buffer": {"path": str(self.directory), **(buffer or {})},
            **{key.replace("_", "-"): value for key, value in settings.items()},
        }

    def keys(self):
        """Writes the bridge's file; returns the keys of a broker's file that switch the bridge on."""
        path = self.directory / "bridge.yml"
        path.write_text(yaml.safe_dump(self.settings))
        return {"bridge-way": 1, "bridge-path": str(path)}

    def conf(self, more=None):
        """A broker's file with the bridge and `more`, which is YAML too."""
        return yaml.safe_dump({**self.keys(), **yaml.safe_load(more or "{}")})

    def store_flags(self, store="redb"):
        """The flags of a store in the bridge's directory."""
        return store_flags(store, self.directory / "store")


def sasl(directory, mechanism="plain", password=PASSWORD):
    """The options of a login over TLS; the password's file is as a Windows editor saves it."""
    path = directory / "kafka.secret"
    path.write_text(f"\ufeff{password}\r\n")
    login = {"mechanism": mechanism, "username": USERNAME, "password-file": str(path)}
    return {"tls": {"ca-cert": str(authority().ca)}, "sasl": login}


def complaints(broker):
    return [line for line in broker.lines if ("WARN" in line or "ERROR" in line) and ("Kafka" in line or "kafka" in line)]


def errors(broker, cause):
    return broker.metric("corqtt_bridge_errors_total", cause=cause)


def outcome(broker, name):
    return broker.metric("corqtt_bridge_records_total", outcome=name)


def await_sent(broker, count):
    await_fact(lambda: outcome(broker, "sent") >= count, f"Kafka has confirmed {count} records")


def await_empty(broker, seconds=None):
    """Returns once the buffer is empty. The last record must be known to have reached it."""
    await_fact(lambda: broker.metric("corqtt_bridge_buffer_bytes") == 0, "the bridge's buffer is empty", seconds)


def numbered(number, size=16):
    return b"%d " % number + b"." * (size - len(b"%d " % number))


def publish_numbered(client, topic, numbers, size=16):
    """Publishes with QoS 1, a window at a time; returns the reason of each PUBACK."""
    reasons = []
    for first in range(0, len(numbers), WINDOW):
        window = numbers[first : first + WINDOW]
        client.send(*(publish(client.version, topic, numbered(n, size), qos=1, pid=at + 1) for at, n in enumerate(window)))
        reasons += [client.expect(PUBACK).reason for _ in window]
    return reasons


def numbers_of(records, client_id=None):
    """The numbers of the publishes among the records, in their order."""
    publishes = (each for each in (record.json for record in records) if each["action"] == "publish")
    return [int(base64.b64decode(each["payload"]).split()[0]) for each in publishes if client_id in (None, each["clientid"])]


class Gate:
    """An address that refuses connections until `open`, and then forwards them to a Kafka. A bridge that has it as its
    only broker finds no Kafka meanwhile, while other tests go on using that Kafka."""

    def __init__(self, kafka):
        self._target = (LOOPBACK, kafka.ports["PLAINTEXT"])
        (self._port,) = free_ports(1)
        self.address = f"{LOOPBACK}:{self._port}"
        self._closed = threading.Event()

    def open(self):
        listener = socket.create_server((LOOPBACK, self._port))
        threading.Thread(target=self._forward, args=(listener,), daemon=True).start()

    def close(self):
        self._closed.set()

    def _forward(self, listener):
        with selectors.DefaultSelector() as selector, contextlib.ExitStack() as sockets:
            selector.register(sockets.enter_context(listener), selectors.EVENT_READ)
            while not self._closed.is_set():
                for key, _ in selector.select(0.1):
                    if key.fileobj is listener:
                        near, far = map(sockets.enter_context, (listener.accept()[0], socket.create_connection(self._target)))
                        selector.register(near, selectors.EVENT_READ, far)
                        selector.register(far, selectors.EVENT_READ, near)
                    elif not self._pass_on(key.fileobj, key.data):
                        selector.unregister(key.fileobj)

    @staticmethod
    def _pass_on(source, sink):
        with contextlib.suppress(OSError):
            if data := source.recv(1 << 16):
                sink.sendall(data)
                return True
            sink.shutdown(socket.SHUT_WR)
        return False
