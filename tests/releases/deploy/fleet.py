# SPDX-License-Identifier: Apache-2.0
"""Thousands of clients with wills, which reconnect to one address and count their messages. One thread serves them all."""

import collections
import contextlib
import heapq
import selectors
import socket
import threading
import time

from harness import V5, V311, Deadline
from harness.transport import LOOPBACK
from harness.wire import CONNACK, PUBACK, PUBLISH, SUBACK, ack, connect, persistent, properties, subscribe, take_packet, will_of

RECONNECT_SECONDS = 1.2


class Device:
    def __init__(self, name, version, is_clean):
        self.name, self.version, self.is_clean = name, version, is_clean
        self.socket, self.buffer = None, bytearray()
        self.is_ready = False
        # the CONNECTs that were accepted, and those of them that found no session
        self.connects = self.new_sessions = 0
        self.payloads = collections.Counter()


class Fleet:
    def __init__(self, port):
        self.devices, self.reconnects, self.delays_wills = [], True, False
        self._port, self._selector, self._due = port, selectors.DefaultSelector(), []
        self._lock, self._is_over = threading.Lock(), False
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def add(self, count, *, is_clean=False, per_second=500):
        with self._lock:
            for at in range(count):
                number = len(self.devices)
                self.devices.append(Device(f"device-{number}", (V5, V311)[number % 2], is_clean))
                heapq.heappush(self._due, (time.monotonic() + at / per_second, number))
        self.await_ready()

    def await_ready(self):
        deadline = Deadline("all devices are connected", 120)
        while not all(device.is_ready for device in self.devices):
            deadline.pause()

    def close(self):
        self._is_over = True
        self._thread.join()
        for key in list(self._selector.get_map().values()):
            key.fileobj.close()

    def _serve(self):
        while not self._is_over:
            with self._lock:
                while self._due and self._due[0][0] <= time.monotonic():
                    self._connect(heapq.heappop(self._due)[1])
            for key, _ in self._selector.select(0.02):
                self._read(key.data)

    def _connect(self, number):
        device = self.devices[number]
        device.socket, device.buffer = socket.socket(), bytearray()
        self._selector.register(device.socket, selectors.EVENT_READ, number)
        terms = {} if device.is_clean else persistent(device.version, 3600)
        # some wills are delayed, but for less than the pause before the reconnect
        delay = properties(will_delay=1) if number % 4 == 0 else None
        will = will_of(device.version, f"wills/{device.name}", b"gone", delay if self.delays_wills else None)
        # a failure shows at the next read
        with contextlib.suppress(OSError):
            device.socket.connect((LOOPBACK, self._port))
            device.socket.sendall(connect(device.version, device.name, keep_alive=0, will=will, will_qos=1, **terms))

    def _read(self, number):
        device, data = self.devices[number], b""
        with contextlib.suppress(OSError):
            device.buffer += (data := device.socket.recv(1 << 16))
            while packet := take_packet(device.buffer, device.version):
                self._handle(device, packet)
        if not data:
            device.is_ready = False
            self._selector.unregister(device.socket)
            device.socket.close()
            if self.reconnects:
                with self._lock:
                    heapq.heappush(self._due, (time.monotonic() + RECONNECT_SECONDS, number))

    def _handle(self, device, packet):
        if packet.kind == CONNACK and packet.reason == 0:
            device.connects += 1
            device.new_sessions += not packet.resumed
            device.is_ready = bool(packet.resumed)
            if not packet.resumed:
                device.socket.sendall(subscribe(device.version, 1, (f"to/{device.name}", 1)))
        elif packet.kind == SUBACK:
            device.is_ready = True
        elif packet.kind == PUBLISH:
            device.payloads[packet.payload] += 1
            device.socket.sendall(ack(PUBACK, packet.pid))
