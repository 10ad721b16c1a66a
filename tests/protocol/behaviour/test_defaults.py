# SPDX-License-Identifier: Apache-2.0
"""The broker as README starts it: no arguments, no file, only a HOME, in an empty directory. Its ports are fixed, so
it gets a network of its own, and so does its client: this file, run there as a program."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from harness import DEADLINE, V5, Deadline
from harness.broker import binary, external
from harness.transport import CHOSEN, LOOPBACK, Endpoint
from harness.wire import Wire

TESTS = Path(__file__).resolve().parents[2]
LISTENERS = {"tcp": 1883, "ws": 1882, "http": 8080}
TOPIC = "greetings/world"


# outside: the tests


def alone(command, **options):
    """Runs a command in a network of its own, where it may bring up what it needs; answers how that went."""
    unshare = shutil.which("unshare")
    if unshare is None:
        pytest.skip("there is no unshare(1) here")
    return subprocess.run(
        [unshare, "--user", "--map-root-user", "--net", *command],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        **options,
    )


@pytest.fixture(scope="module")
def network():
    """The command that brings up the loopback of a new network, as this machine permits it."""
    if external() is not None:
        pytest.skip("needs a broker of its own")
    if CHOSEN != "tcp":
        pytest.skip("the default listeners are what they are, whatever transport the suite takes")
    ip = shutil.which("ip", path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")
    if ip is None:
        pytest.skip("there is no ip(8) here")
    command = [ip, "link", "set", "lo", "up"]
    tried = alone(command, timeout=DEADLINE)
    if tried.returncode != 0:
        pytest.skip(f"no network of its own is permitted here: {tried.stdout.strip()}")
    return command


@pytest.fixture
def run(network, tmp_path):
    """Runs a function of this file beside a broker that was told nothing, and answers what that broker said."""

    def run_one(what):
        log = tmp_path / "log"
        inner = [sys.executable, __file__, what, binary(), str(tmp_path / "empty"), str(log), *network]
        # longer than all that it waits for itself
        done = alone(inner, env={"PYTHONPATH": str(TESTS)}, timeout=DEADLINE * 8)
        said = log.read_text(errors="replace") if log.exists() else ""
        assert done.returncode == 0, f"{done.stdout}\n{said}"
        return said.splitlines()

    (tmp_path / "empty").mkdir()
    return run_one


def test_it_serves_this_machine_at_its_ports(run):
    """Clients are anonymous, so nobody else is served."""
    lines = run("exchange")
    assert any(line.endswith(" INFO server started") for line in lines)
    for protocol, port in LISTENERS.items():
        assert any(f"attached listener address={LOOPBACK}:{port} id={protocol} " in line for line in lines), lines
    assert sum("attached listener" in line for line in lines) == len(LISTENERS), lines
    assert not any(" ERROR " in line or " DEBUG " in line or "panicked" in line for line in lines), lines
    assert lines[-1].endswith(" INFO server stopped")


@pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles keep everything in memory")
def test_it_keeps_what_it_keeps_below_its_directory(run, tmp_path):
    """`data/<node name>`, where the name is the host's; the next start has it."""
    run("retain")
    directory = tmp_path / "empty"
    store = directory / "data" / socket.gethostname()
    assert list(directory.iterdir()) == [directory / "data"]
    assert set((directory / "data").iterdir()) == {store, directory / "data/.node-name"}
    assert any(store.iterdir())
    run("remember")
    assert list(directory.iterdir()) == [directory / "data"]


# inside: beside the broker


@contextlib.contextmanager
def started(command, directory, log):
    """A broker that has nothing to go by, until SIGTERM, which it must take well."""
    env = {"HOME": str(Path(log).parent)}
    with open(log, "wb") as said:
        broker = subprocess.Popen(
            [command], cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=said, stderr=subprocess.STDOUT
        )
    try:
        await_port(broker)
        yield
        broker.send_signal(signal.SIGTERM)
        status = broker.wait(DEADLINE * 2)
        assert status == 0, f"the broker exited with {status}"
    finally:
        if broker.poll() is None:
            broker.kill()
            broker.wait()


def await_port(broker):
    """Returns once somebody accepts at the port."""
    deadline = Deadline("the broker listens", DEADLINE * 2)
    while True:
        try:
            socket.create_connection((LOOPBACK, LISTENERS["tcp"]), deadline.left()).close()
            return
        except ConnectionRefusedError:
            deadline.left()
        # a moment, or the news that it is no more
        with contextlib.suppress(subprocess.TimeoutExpired):
            raise AssertionError(f"the broker exited with {broker.wait(0.02)}")


def client(**settings):
    opened = Wire(Endpoint("tcp", LOOPBACK, LISTENERS["tcp"]), V5)
    opened.connect(**settings)
    return opened


def readiness(deadline):
    try:
        with socket.create_connection((LOOPBACK, LISTENERS["http"]), deadline.left()) as page:
            page.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            return page.recv(64)
    except ConnectionError:
        return b""


def exchange():
    """Each QoS from one client to another, and whoever opens a WebSocket gets it too."""
    publisher, subscriber = client(), client()
    browser = Wire(Endpoint("ws", LOOPBACK, LISTENERS["ws"]), V5)
    browser.connect()
    for each in (subscriber, browser):
        each.subscribe("greetings/#", 2)
    for qos in (0, 1, 2):
        publisher.publish(TOPIC, b"hello %d" % qos, qos=qos)
        for each in (subscriber, browser):
            message = each.expect_message()
            assert (message.topic, message.payload, message.qos) == (TOPIC, b"hello %d" % qos, qos)
    # clients get in a moment before it says so
    deadline = Deadline("/readyz answers 200")
    while not readiness(deadline).startswith(b"HTTP/1.1 200 "):
        pass


def retain():
    assert client().publish(TOPIC, b"kept", qos=1, retain=True).reason < 0x80


def remember():
    subscriber = client()
    subscriber.subscribe(TOPIC)
    message = subscriber.expect_message()
    assert (message.payload, message.retain) == (b"kept", True)


def main(what, command, directory, log, *network):
    subprocess.run(network, check=True)
    with started(command, directory, log):
        {"exchange": exchange, "retain": retain, "remember": remember}[what]()


if __name__ == "__main__":
    main(*sys.argv[1:])
