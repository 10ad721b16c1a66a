# SPDX-License-Identifier: Apache-2.0
"""Network namespaces whose packets are delayed, or dropped by size. A thread carries them between TUN devices, so the kernel
needs no netem."""

import collections
import contextlib
import fcntl
import os
import select
import socket
import struct
import threading
import time

from harness.namespaces import Namespaces, run

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
MTU = 1500
# of an IPv4 header
DESTINATION = slice(16, 20)


class SlowNetwork(Namespaces):
    """`round_trip` (seconds) and `packet_bytes_max` may be changed at any time. Larger packets vanish without an ICMP message."""

    def __init__(self, count: int, round_trip: float) -> None:
        self.round_trip = round_trip
        self.packet_bytes_max = MTU
        self._devices: dict[bytes, int] = {}
        self._closing = threading.Event()
        self._carrier = threading.Thread(target=self._carry, daemon=True)
        super().__init__(count)
        self._carrier.start()

    def _add(self, place: int) -> None:
        name = self.name(place)
        run("ip", "netns", "add", name)
        with self.inside(place):
            device = os.open("/dev/net/tun", os.O_RDWR)
        self._devices[socket.inet_aton(self.host(place))] = device
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"eth0", IFF_TUN | IFF_NO_PI))
        run("ip", "-n", name, "addr", "add", f"{self.host(place)}/24", "dev", "eth0")
        for link in ("eth0", "lo"):
            run("ip", "-n", name, "link", "set", link, "up")

    def _carry(self) -> None:
        under_way: collections.deque[tuple[float, int, bytes]] = collections.deque()
        while not self._closing.is_set():
            wait = under_way[0][0] - time.monotonic() if under_way else 0.1
            for device in select.select(self._devices.values(), [], [], max(wait, 0))[0]:
                packet = os.read(device, MTU)
                receiver = self._devices.get(packet[DESTINATION])
                if receiver is not None and len(packet) <= self.packet_bytes_max:
                    under_way.append((time.monotonic() + self.round_trip / 2, receiver, packet))
            while under_way and under_way[0][0] <= time.monotonic():
                _, receiver, packet = under_way.popleft()
                # a full queue drops it, as on any network
                with contextlib.suppress(OSError):
                    os.write(receiver, packet)

    def close(self) -> None:
        self._closing.set()
        if self._carrier.is_alive():
            self._carrier.join()
        for device in self._devices.values():
            os.close(device)
        super().close()
