# SPDX-License-Identifier: Apache-2.0
"""One tenant's clients flood, fill their queues, and connect in bursts, until this process is ended.

It is one process that makes only short system calls, since it shares a core with the probe.
"""

import collections
import contextlib
import itertools
import os
import socket
import sys
import time

from harness import V5
from harness.wire import connect, publish, subscribe

BURST, BURST_SECONDS, OPEN_MAX = 50, 0.025, 1000


def dial(address: tuple[str, int], name: str, *packets: bytes) -> socket.socket:
    opened = socket.create_connection(address)
    opened.sendall(connect(V5, name, keep_alive=0) + b"".join(packets))
    opened.setblocking(False)
    return opened


def main(host: str, port: str) -> None:
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    address, floods, readers = (host, int(port)), [], []
    for number, (qos, size) in enumerate([(0, 64)] * 50 + [(1, 1024)] * 20):
        flood = b"".join(publish(V5, f"t/{number}", bytes(size), qos=qos, pid=pid if qos else None) for pid in range(1, 2001))
        readers.append(dial(address, f"s{number}", subscribe(V5, 1, (f"t/{number}", 0))))
        floods.append([dial(address, f"p{number}"), memoryview(flood), 0])
    print("loud", flush=True)
    storm, names, due = collections.deque(), itertools.count(), time.monotonic()
    while True:
        for each in floods:
            with contextlib.suppress(BlockingIOError):
                each[2] = (each[2] + each[0].send(each[1][each[2] : each[2] + 8192])) % len(each[1])
        for reader in (*readers, *(each[0] for each in floods)):
            with contextlib.suppress(BlockingIOError):
                reader.recv(65536)
        storm.extend(dial(address, f"c{next(names)}") for _ in range(BURST))
        while len(storm) > OPEN_MAX:
            storm.popleft().close()
        due += BURST_SECONDS
        time.sleep(max(0, due - time.monotonic()))


if __name__ == "__main__":
    main(*sys.argv[1:])
