# SPDX-License-Identifier: Apache-2.0
"""Devices, and consumers of their presence that are compared with the API."""

import contextlib
import itertools
import json
import threading

from harness import V5, Deadline
from harness.http import Api
from harness.sessions import UNAVAILABLE
from harness.wire import PUBACK, PUBLISH, Wire, ack, connect, persistent, take_packet

FILTER = "$SYS/brokers/+/clients/#"
PATIENCE_SECONDS = 90
LOGIN = {"username": "fleet", "password": b"secret", "keep_alive": 0}
USERS = 'password-hash: 0\nusers: {fleet: {password: secret, acl: {"$SYS/#": 1}}, guest: {password: secret}}\nacl: {"plant/#": 3}\n'


def with_users(directory):
    """The settings of a broker that admits `LOGIN`, and the user `guest`, who may not read `$SYS`."""
    (directory / "users.yml").write_text(USERS)
    return {"auth": {"way": 1, "datasource": 5, "conf-path": str(directory / "users.yml")}}


def until(fact, what):
    deadline = Deadline(what, PATIENCE_SECONDS)
    while not fact():
        deadline.pause()


def peername(wire):
    return "{}:{}".format(*wire.socket.getsockname())


def online(events):
    """What a consumer believes that keeps each client's highest `sequence`: the address of each connected client."""
    latest = {event["clientid"]: event for event in sorted(events, key=lambda event: event["sequence"])}
    return {name: event["peername"] for name, event in latest.items() if event["event"] == "client.connected"}


def await_agreement(api: Api, route, *consumers):
    """Waits until each consumer agrees with the API, and returns the connected devices."""
    deadline = Deadline("", PATIENCE_SECONDS)
    while True:
        listed = api.get(route, page_size=100)["items"] if "mqtt" in route else api.get(route)
        truth = {client["id"]: client["ip"] for client in listed if client["online"]}
        wrong = [sorted(truth.items() ^ online(consumer.events).items())[:5] for consumer in consumers]
        if not any(wrong):
            return truth.keys() - {"consumer"}
        deadline.what = f"the consumers agree with the API; they differ in {wrong}"
        deadline.pause()


class Devices:
    """Every other device has a persistent session."""

    def __init__(self):
        self._opened = []
        self.wires = {}

    def connect(self, nodes):
        """Connects all at once. `nodes` has the node of each device's number. A node may ask a device to try again."""
        deadline, waiting = Deadline("all devices are let in", PATIENCE_SECONDS), dict(nodes)
        while waiting:
            wires = {}
            for number, node in waiting.items():
                wires[number] = wire = Wire(node, V5)
                wire.send(connect(V5, f"d{number}", **LOGIN, **(persistent(V5) if number % 2 else {})))
            for number, wire in wires.items():
                connack = wire.receive(deadline.left())
                if connack is not None and connack.reason == 0:
                    self._opened.append(wire)
                    self.wires[f"d{number}"] = wire
                    del waiting[number]
                else:
                    assert connack is None or connack.reason == UNAVAILABLE, connack
                    wire.close()
            if waiting:
                deadline.pause()

    def spread(self, nodes, numbers):
        self.connect({number: nodes[number % len(nodes)] for number in numbers})

    def drop(self, numbers):
        for number in numbers:
            self.wires.pop(f"d{number}").close()

    def close(self):
        for wire in self._opened:
            wire.close()


class TopicConsumer:
    """A persistent subscriber of the presence topics. When its connection ends, it tries the next of `nodes`."""

    def __init__(self, nodes):
        self._nodes, self._events, self._closed = nodes, [], threading.Event()
        with contextlib.closing(Wire(nodes[0], V5)) as wire:
            wire.connect("consumer", **LOGIN, **persistent(V5))
            wire.subscribe(FILTER, 1, amid_traffic=True)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    @property
    def events(self):
        return list(self._events)

    def close(self):
        self._closed.set()
        self._thread.join()

    def _run(self):
        for place in itertools.cycle(range(len(self._nodes))):
            with contextlib.suppress(OSError), self._nodes[place].endpoint.open() as link:
                self._consume(link)
            if self._closed.wait(0.05):
                return

    def _consume(self, link):
        link.sendall(connect(V5, "consumer", **LOGIN, **persistent(V5)))
        link.settimeout(0.2)
        received = bytearray()
        while not self._closed.is_set():
            try:
                data = link.recv(1 << 16)
            except TimeoutError:
                continue
            if not data:
                return
            received.extend(data)
            messages = [packet for packet in iter(lambda: take_packet(received, V5), None) if packet.kind == PUBLISH]
            self._events += [json.loads(message.payload) for message in messages]
            link.sendall(b"".join(ack(PUBACK, message.pid) for message in messages))
