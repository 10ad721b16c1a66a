# SPDX-License-Identifier: Apache-2.0
"""One of three nodes fails under numbered messages, and its persistent subscribers go to the other two."""

import contextlib
import itertools
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from harness import DEADLINE, V5, Deadline, unique
from harness.broker import Broker, binary
from harness.cluster import Cluster, running
from harness.faults.nodes import PLACES, follower, leader
from harness.faults.slow_disk import slow_disk
from harness.sessions import admitted, asking
from harness.wire import CONNACK, PUBACK, PUBLISH, Wire, ack, opened, publish

FAULTS = ("killed", "killed under the unit", "frozen", "hung disk")
ROLES = {"follower": follower, "leader": leader}
SUBSCRIBERS, MESSAGE_SECONDS = 20, 0.02
# relative to each node's own working directory
STALL_FILE, END = Path("disk-hangs"), b"end"


class Nodes(Protocol):
    """Three nodes of any broker. Only corqtt's can have a hung disk or announce a crash."""

    nodes: Sequence[Broker]

    def inside(self, place: int) -> contextlib.AbstractContextManager[None]: ...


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


def announce_crash(conf: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [binary(), "cluster", "announce-crash", f"--conf={conf}", *flags]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE, check=False)


def strike(cluster: Nodes, place: int, fault: str) -> None:
    node = cluster.nodes[place]
    if fault == "frozen":
        node.process.send_signal(signal.SIGSTOP)
    elif fault == "hung disk":
        hang(cluster, place)
    elif fault == "killed":
        node.kill()
    else:
        conf = shutil.copy(node.conf, cluster.directory / "crashed.yml")
        node.kill()
        with cluster.inside(place):
            done = announce_crash(conf)
        assert done.returncode == 0, done.stderr


@dataclass(frozen=True)
class Clients:
    """The clients of one topic. Unless they are strict, they try again after a refusal, a close or the loss of a session."""

    cluster: Nodes
    topic: str
    version: int
    is_strict: bool

    def _put_up_with(self, what: str, deadline: Deadline) -> None:
        assert not self.is_strict, what
        deadline.pause()

    def subscriber(self, place: int, name: str) -> Wire:
        with self.cluster.inside(place):
            wire, _ = admitted(self.cluster.nodes[place], self.version, name)
        wire.subscribe(self.topic, 1)
        return wire

    def publisher(self, place: int) -> Wire:
        with self.cluster.inside(place):
            return opened(self.cluster.nodes[place], self.version, keep_alive=0)[0]

    def publish_until(self, stop: threading.Event, place: int) -> tuple[int, float]:
        """Returns the number of messages before END, and the longest wait for a PUBACK."""
        wire, longest = self.publisher(place), 0.0
        try:
            for number in itertools.count():
                payload = END if stop.wait(MESSAGE_SECONDS) else b"%d" % number
                began, deadline = time.monotonic(), Deadline(f"message {number} is acknowledged")
                while True:
                    wire.send(publish(self.version, self.topic, payload, qos=1, pid=(pid := wire.pid())))
                    answer = wire.receive()
                    if answer and (answer.kind, answer.reason) == (PUBACK, 0) and answer.pid == pid:
                        break
                    self._put_up_with(f"message {number} was answered with {answer}", deadline)
                    if not answer or answer.kind != PUBACK:
                        wire.close()
                        wire = self.publisher(place)
                longest = max(longest, time.monotonic() - began)
                if payload == END:
                    return number, longest
        finally:
            wire.close()
        raise AssertionError

    def resume(self, place: int, name: str) -> tuple[Wire, bytes]:
        """Returns the new connection, and the first message that it has brought."""
        deadline = Deadline(f"{name} gets a message again")
        while True:
            with self.cluster.inside(place):
                wire = asking(self.cluster.nodes[place], self.version, name)
            answer = wire.receive(deadline.left())
            if answer and (answer.kind, answer.reason) == (CONNACK, 0):
                if not answer.resumed:
                    self._put_up_with(f"the session of {name} is gone", deadline)
                    wire.subscribe(self.topic, 1, amid_traffic=True)
                if (answer := wire.receive(deadline.left())) and answer.kind == PUBLISH:
                    wire.send(ack(PUBACK, answer.pid))
                    return wire, answer.payload
            wire.close()
            self._put_up_with(f"{name} was answered with {answer}", deadline)


def await_close(wire: Wire) -> None:
    """Acknowledges nothing, so the next connection must get all again."""
    while wire.receive() is not None:
        pass


def fail_over(cluster: Nodes, place: int, fault: str, *, version: int = V5, is_strict: bool = True) -> Silences:
    """If strict, each subscriber must resume its session at the first attempt and get every message, and the publisher must
    stay connected and unrefused. Only a hung node has to send its clients away itself."""
    clients, others = Clients(cluster, unique("t/"), version, is_strict), [other for other in PLACES if other != place]
    stop = threading.Event()

    def resume(name: str, at: int) -> tuple[Wire, list[bytes], float]:
        if fault == "hung disk":
            await_close(wires[name])
        wire, payload = clients.resume(others[at % 2], name)
        stack.callback(wire.close)
        return wire, [payload], time.monotonic()

    with contextlib.ExitStack() as stack:
        wires = {name: clients.subscriber(place, name) for name in (unique("c") for _ in range(SUBSCRIBERS))}
        pool = stack.enter_context(ThreadPoolExecutor(SUBSCRIBERS + 1))
        stack.callback(stop.set)
        publishing = pool.submit(clients.publish_until, stop, others[0])
        for wire in wires.values():
            stack.callback(wire.close)
            # left unacknowledged, so that the next connection must get it again
            wire.expect_message(acknowledge=False)
        began = time.monotonic()
        strike(cluster, place, fault)
        resumed = list(pool.map(resume, wires, itertools.count()))
        stop.set()
        count, longest = publishing.result()
        for wire, payloads, _ in resumed if is_strict else ():
            while payloads[-1] != END:
                payloads.append(wire.expect_message().payload)
            numbers = [int(payload) for payload in payloads[:-1]]
            assert list(dict.fromkeys(numbers)) == list(range(count)), f"of {count} messages, a subscriber got {numbers}"
    return Silences(max(at for _, _, at in resumed) - began, longest)
