# SPDX-License-Identifier: Apache-2.0
"""One of three nodes fails under numbered messages, and its persistent subscribers go to the other two."""

import contextlib
import itertools
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from harness import DEADLINE, V5, unique
from harness.broker import binary
from harness.cluster import Cluster, running
from harness.faults.nodes import PLACES, follower, leader
from harness.faults.slow_disk import slow_disk
from harness.sessions import admitted, attempt
from harness.wire import PUBLISH, Wire, opened

FAULTS = ("killed", "killed under the unit", "frozen", "hung disk")
ROLES = {"follower": follower, "leader": leader}
SUBSCRIBERS, MESSAGE_SECONDS = 20, 0.02
# relative to each node's own working directory
STALL_FILE, END = Path("disk-hangs"), b"end"


@dataclass(frozen=True)
class Silences:
    """The longest, in seconds: until a subscriber had its next message, and until the publisher had a PUBACK."""

    subscribers: float
    publisher: float


@contextlib.contextmanager
def three_nodes(parent: Path, **settings: object) -> Iterator[Cluster]:
    """A cluster with copies, whose disks `hang` can stop."""
    with running(parent, store="fjall", env=slow_disk(parent, stall_file=STALL_FILE), **settings) as cluster:
        cluster.await_ready()
        yield cluster


def hang(cluster: Cluster, place: int, hangs: bool = True) -> None:
    path = cluster.nodes[place].directory / STALL_FILE
    path.touch() if hangs else path.unlink()


def announce_crash(conf: Path) -> subprocess.CompletedProcess[str]:
    command = [binary(), "cluster", "announce-crash", f"--conf={conf}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE, check=False)


def strike(cluster: Cluster, place: int, fault: str) -> None:
    node = cluster.nodes[place]
    if fault == "frozen":
        node.process.send_signal(signal.SIGSTOP)
    elif fault == "hung disk":
        hang(cluster, place)
    else:
        conf = shutil.copy(node.conf, cluster.directory / "crashed.yml")
        node.kill()
        if fault == "killed under the unit":
            done = announce_crash(conf)
            assert done.returncode == 0, done.stderr


def publish_until(wire: Wire, topic: str, stop: threading.Event) -> tuple[int, float]:
    """Returns the number of messages, and the longest wait for a PUBACK."""
    longest = 0.0
    for number in itertools.count():
        if stop.wait(MESSAGE_SECONDS):
            assert wire.publish(topic, END, qos=1).reason == 0
            return number, longest
        began = time.monotonic()
        assert wire.publish(topic, b"%d" % number, qos=1).reason == 0
        longest = max(longest, time.monotonic() - began)
    raise AssertionError


def read_until_closed(wire: Wire) -> list[bytes]:
    payloads = []
    while (packet := wire.receive()) is not None:
        payloads += [packet.payload] * (packet.kind == PUBLISH)
    return payloads


def fail_over(cluster: Cluster, place: int, fault: str) -> Silences:
    """Each subscriber must resume its session and get every message. Only a hung node has to send its clients away itself."""
    topic, others = unique("t/"), [cluster.nodes[other] for other in PLACES if other != place]
    wires = {name: admitted(cluster.nodes[place], V5, name)[0] for name in (unique("c") for _ in range(SUBSCRIBERS))}
    for wire in wires.values():
        wire.subscribe(topic, 1)
    stop = threading.Event()

    def resume(name: str, at: int) -> tuple[Wire, list[bytes], float]:
        payloads = read_until_closed(wires[name]) if fault == "hung disk" else []
        wire, connack = attempt(others[at % 2], V5, name)
        assert (connack.reason, connack.resumed) == (0, True)
        payloads.append(wire.expect_message().payload)
        return wire, payloads, time.monotonic()

    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(SUBSCRIBERS + 1))
        stack.callback(stop.set)
        publisher = stack.enter_context(contextlib.closing(opened(others[0], keep_alive=0)[0]))
        publishing = pool.submit(publish_until, publisher, topic, stop)
        for wire in wires.values():
            stack.callback(wire.close)
            # left unacknowledged, so that the next connection must get it again
            wire.expect_message(acknowledge=False)
        began = time.monotonic()
        strike(cluster, place, fault)
        resumed = list(pool.map(resume, wires, itertools.count()))
        stop.set()
        count, longest = publishing.result()
        for wire, payloads, _ in resumed:
            with contextlib.closing(wire):
                while payloads[-1] != END:
                    payloads.append(wire.expect_message().payload)
            assert list(dict.fromkeys(payloads[:-1])) == [b"%d" % number for number in range(count)]
    return Silences(max(at for _, _, at in resumed) - began, longest)
