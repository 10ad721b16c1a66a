# SPDX-License-Identifier: Apache-2.0
"""Free ports for the servers of a test."""

import collections
import contextlib
import functools
import random
import socket

from .transport import LOOPBACK

# Below net.ipv4.ip_local_port_range, so the kernel gives a killed server's port to nobody else before its restart.
PORTS_FROM, PORTS_UNTIL, PORTS_PER_WORKER = 15_000, 32_000, 400
# These are not given out again yet: a running cluster keeps calling the ports of its absent seeds.
RECENT_PORTS = collections.deque(maxlen=200)


@functools.cache
def own_ports():
    """The first port of a range that no other test process uses, and the abstract socket that reserves the range."""
    reservation = socket.socket(socket.AF_UNIX)
    for first in reversed(range(PORTS_FROM, PORTS_UNTIL - PORTS_PER_WORKER, PORTS_PER_WORKER)):
        with contextlib.suppress(OSError):
            reservation.bind(f"\0corqtt-test-ports-{first}")
            return first, reservation
    raise RuntimeError("other test processes have reserved all port ranges")


def free_ports(count):
    """Ports that are free for TCP and UDP, and that no other test process looks at."""
    first, _ = own_ports()
    found = []
    for port in random.sample(range(first, first + PORTS_PER_WORKER), PORTS_PER_WORKER):
        if port in RECENT_PORTS:
            continue
        with (
            socket.socket(socket.AF_INET, socket.SOCK_STREAM) as tcp,
            socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp,
            contextlib.suppress(OSError),
        ):
            tcp.bind((LOOPBACK, port))
            udp.bind((LOOPBACK, port))
            found.append(port)
        if len(found) == count:
            RECENT_PORTS.extend(found)
            return found
    raise RuntimeError(f"fewer than {count} free ports from {first} on")
