# SPDX-License-Identifier: Apache-2.0
"""Clients that stay busy while an operator works, and the account of what the broker has acknowledged to them."""

import contextlib
import itertools
import socket
import threading
import time

from harness import DEADLINE, V5, Deadline, unique
from harness.wire import (
    CONNACK,
    DISCONNECT,
    PING,
    PINGRESP,
    PUBACK,
    PUBLISH,
    SUBACK,
    ack,
    connect,
    persistent,
    publish,
    subscribe,
    take_packet,
)
from releases.hosts.box import PATIENCE

PAUSE_SECONDS = 0.1
SESSION_SECONDS = 86_400
# The messages that must get through after each step.
FRESH_MESSAGES = 5


class Device:
    """A client with a stored session. It reconnects in a thread of its own, to each address in turn."""

    def __init__(self, ledger, name, session_seconds=SESSION_SECONDS):
        self.name, self._ledger, self._session_seconds = name, ledger, session_seconds
        self.received = set()
        # The CONNECTs that were accepted, and those of them that found no session.
        self.connects = self.new_sessions = 0
        self.is_connected, self.last_failure = False, None
        self._thread = self._socket = None
        self._is_wanted = False

    def start(self):
        self._is_wanted, self._thread = True, threading.Thread(target=self._reconnect, daemon=True)
        self._thread.start()

    def stop(self):
        self._is_wanted = False
        if self._thread:
            self._thread.join()

    def _reconnect(self):
        for attempt in itertools.count():
            if not self._is_wanted:
                return
            try:
                addresses = self._ledger.addresses
                with self._ledger.box.inside():
                    self._socket = socket.create_connection(addresses[attempt % len(addresses)], timeout=3)
                with self._socket:
                    self._connect()
            except OSError as error:
                self.last_failure = error
                time.sleep(PAUSE_SECONDS * 3)
            self.is_connected = False

    def _connect(self):
        self._buffer = bytearray()
        username, password = self._ledger.login or (None, None)
        terms = {"username": username, "password": password and password.encode(), **persistent(V5, self._session_seconds)}
        self._socket.sendall(connect(V5, self.name, keep_alive=0, **terms))
        if (answer := self._await(CONNACK)).reason:
            raise ConnectionRefusedError(f"CONNACK {answer.reason:#x}")
        self.connects += 1
        self.new_sessions += not answer.resumed
        self._begin(answer.resumed)
        self.is_connected = True
        while self._is_wanted:
            self._work()

    def _await(self, kind):
        self._socket.settimeout(DEADLINE)
        while True:
            while packet := take_packet(self._buffer, V5):
                if packet.kind == kind:
                    return packet
                if packet.kind == DISCONNECT:
                    raise ConnectionResetError(f"DISCONNECT {packet.reason:#x}")
                if packet.kind == PUBLISH:
                    self.received.add(packet.payload.decode())
                    self._socket.sendall(ack(PUBACK, packet.pid))
            if not (data := self._socket.recv(1 << 16)):
                raise ConnectionResetError("closed by the broker")
            self._buffer += data


class Publisher(Device):
    """Publishes numbers with QoS 1. Each hundredth is retained, on a topic of its own."""

    def __init__(self, ledger, name):
        super().__init__(ledger, name)
        self.acknowledged, self.retained, self._numbers = [], [], itertools.count()

    def _begin(self, _resumed):
        pass

    def _work(self):
        number = next(self._numbers)
        retain = number % 100 == 0
        topic = f"{self._ledger.topic}/{number if retain else 'readings'}"
        self._socket.sendall(publish(V5, topic, str(number).encode(), qos=1, retain=retain, pid=number % 0xFFFF + 1))
        if (reason := self._await(PUBACK).reason) < 0x80:
            self.acknowledged.append(str(number))
            self.retained += [str(number)] * retain
        else:
            self.last_failure = f"PUBACK {reason:#x}"
        time.sleep(PAUSE_SECONDS)


class Subscriber(Device):
    def _begin(self, resumed):
        if not resumed:
            self._socket.sendall(subscribe(V5, 1, (f"{self._ledger.topic}/#", 1)))
            assert self._await(SUBACK).codes == [1]

    def _work(self):
        # A connection whose other end has vanished shows only when something is sent.
        self._socket.sendall(PING)
        self._await(PINGRESP)
        time.sleep(PAUSE_SECONDS)


class Ledger(contextlib.ExitStack):
    """A publisher, a subscriber that stays connected, and one that connects only during `check`. They start when it is entered.

    `addresses` has (host, port) pairs in the box's network, and `login` is a user and a password. Both may be changed.
    """

    def __init__(self, box, addresses, login=None):
        super().__init__()
        self.box, self.addresses, self.login, self.topic = box, addresses, login, unique("ledger/")
        self._publisher = Publisher(self, unique("publisher-"))
        self._online, self._offline = Subscriber(self, unique("online-")), Subscriber(self, unique("offline-"))
        self._devices = (self._publisher, self._online, self._offline)
        self._connects = 2

    def __enter__(self):
        with contextlib.ExitStack() as running:
            for device in reversed(self._devices):
                running.callback(device.stop)
                device.start()
                self._await(lambda device=device: device.is_connected, f"{device.name} connects")
            self.check("the start")
            self.push(running.pop_all())
        return self

    @contextlib.contextmanager
    def paused(self):
        """Nothing is published, as between a backup and its restore."""
        self._publisher.stop()
        yield
        self._connects += 1
        self._publisher.start()

    def check(self, step):
        """The broker serves, and has every session and every acknowledged message. Returns the reconnects since the last check."""
        goal = len(self._publisher.acknowledged) + FRESH_MESSAGES
        self._await(lambda: len(self._publisher.acknowledged) >= goal, f"after {step}, messages are acknowledged")
        retained, acknowledged = set(self._publisher.retained), set(self._publisher.acknowledged)
        self._offline.stop()
        self._offline.start()
        newcomer = Subscriber(self, unique("newcomer-"), session_seconds=0)
        newcomer.start()
        try:
            for device, wanted in ((self._online, acknowledged), (self._offline, acknowledged), (newcomer, retained)):
                self._await_messages(device, wanted, step)
        finally:
            self._offline.stop()
            newcomer.stop()
        before, self._connects = self._connects, self._publisher.connects + self._online.connects
        print(f"after {step}: {len(acknowledged)} messages acknowledged, none lost; {self._connects - before} reconnects")
        return self._connects - before

    def _await_messages(self, device, wanted, step):
        deadline = Deadline("", PATIENCE)
        while True:
            assert not (lost := [each.name for each in self._devices if each.new_sessions > 1]), f"after {step}, no session: {lost}"
            if not (missing := sorted(map(int, wanted - device.received.copy()))):
                return
            deadline.what = f"after {step}, {device.name} gets {len(missing)} more, from {missing[0]}; {device.last_failure}"
            deadline.pause()

    def _await(self, fact, what):
        deadline = Deadline(what, PATIENCE)
        while not fact():
            deadline.what = f"{what}; last failures: {[str(device.last_failure) for device in self._devices]}"
            deadline.pause()
