# SPDX-License-Identifier: Apache-2.0
"""Fleets that log in at once with the README's users file or with tokens, and a right login beside a flood of wrong ones."""

import argparse
import base64
import collections
import contextlib
import hashlib
import heapq
import multiprocessing
import os
import random
import re
import selectors
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from pathlib import Path

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from harness import V5
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, UNAVAILABLE, outcome
from harness.broker import SpawnedBroker, binary, cpu_ns
from harness.transport import Endpoint
from harness.wire import Wire, connect

Login = tuple[str | None, bytes | None]

PASSWORD = b"change-me"
# A device that is told to retry comes back within this range (s).
RETRY_SECS = (1, 2)
GIVE_UP_SECS = 120
PROBE_INTERVAL_SECS = 0.005
WRONG_PER_SEC = 200
# Longer than `timeout`, so that the flood's queue has its full length.
FLOOD_LEAD_SECS = 6
KEYS = {
    "HS256": lambda: os.urandom(32).hex().encode(),
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
}
PARTS = ("fleets", "tokens", "own-logins", "floods")


def passwd(file: Path, name: str, *flags: str) -> str:
    command = [binary(), "passwd", str(file), name, "--acl=#=3", *flags]
    return subprocess.run(command, input=PASSWORD, capture_output=True, check=True).stdout.decode().strip()


def generated_users(file: Path, count: int) -> list[Login]:
    """The first secret is made by `corqtt passwd --generate`, the others in its form: each run rewrites the whole file."""
    logins: list[Login] = [("device0", passwd(file, "device0", "--generate").encode())]
    assert '"$6$' in file.read_text()
    with file.open("a") as out:
        for number in range(1, count):
            secret, salt = os.urandom(16).hex().encode(), os.urandom(16)
            stored = b"$".join([b"$6", base64.b64encode(salt), base64.b64encode(hashlib.sha512(secret + salt).digest())])
            out.write(f'  device{number}: {{password: "{stored.decode()}", acl: {{"#": 3}}}}\n')
            logins.append((f"device{number}", secret))
    return logins


@contextlib.contextmanager
def started(file: Path | None, source: str = "file") -> Iterator[SpawnedBroker]:
    auth = ["--auth-way=1", f"--auth-ds={source}", f"--auth-path={file}"] if file else []
    broker = SpawnedBroker(level="info", arguments=["--storage-way=memory", *auth])
    try:
        yield broker
    finally:
        broker.kill()


def storm(broker: SpawnedBroker, logins: list[Login]) -> float:
    """Seconds until all devices are connected at the same time."""
    packets = [connect(V5, f"c{at}", username=name, password=password) for at, (name, password) in enumerate(logins)]
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        began, missing = time.monotonic(), len(logins)
        due = [(began, at) for at in range(len(logins))]
        while missing:
            assert time.monotonic() < began + GIVE_UP_SECS, f"{missing} devices are still out"
            while due and due[0][0] <= time.monotonic():
                _, at = heapq.heappop(due)
                device = stack.enter_context(socket.create_connection((broker.host, broker.port)))
                device.send(packets[at])
                selector.register(device, selectors.EVENT_READ, at)
            for key, _ in selector.select(0.05):
                selector.unregister(key.fileobj)
                answer = b""
                with contextlib.suppress(ConnectionResetError):
                    answer = key.fileobj.recv(256)
                reason = answer[3] if answer else UNAVAILABLE
                if reason == ACCEPTED:
                    missing -= 1
                else:
                    assert reason == UNAVAILABLE, f"a right login got {reason:#x}"
                    key.fileobj.close()
                    heapq.heappush(due, (time.monotonic() + random.uniform(*RETRY_SECS), key.data))
        return time.monotonic() - began


def after_a_start(file: Path | None, logins: list[Login], source: str = "file") -> tuple[float, float]:
    """The seconds of a storm on a new broker, and the broker's CPU seconds."""
    with started(file, source) as broker:
        before_ns = cpu_ns(broker.process.pid)
        return storm(broker, logins), (cpu_ns(broker.process.pid) - before_ns) / 1e9


def medians_of(runs: list[tuple[float, float]]) -> list[float]:
    return [statistics.median(column) for column in zip(*runs, strict=True)]


def compare_fleets(directory: Path, count: int, rounds: int) -> bool:
    shared, generated = directory / "shared.yml", directory / "generated.yml"
    passwd(shared, "fleet")
    fleets: dict[str, tuple[Path | None, list[Login]]] = {
        "anonymous": (None, [(None, None)] * count),
        "one Argon2id login": (shared, [("fleet", PASSWORD)] * count),
        "generated secrets": (generated, generated_users(generated, count)),
    }
    runs = collections.defaultdict(list)
    for _ in range(rounds):
        for name, (users, logins) in fleets.items():
            runs[name].append(after_a_start(users, logins))
    medians = {name: medians_of(each) for name, each in runs.items()}
    limit = 2 * medians["anonymous"][0]
    for name, (secs, cpu_secs) in medians.items():
        print(f"{count} devices, {name}, after a start: {secs:.2f} s ({2 * secs / limit:.2f} x), broker CPU {cpu_secs:.2f} s")
    return all(secs <= limit for secs, _ in medians.values())


def token_fleet(directory: Path, algorithm: str, count: int) -> tuple[Path, list[Login]]:
    """The file of the source `jwt`, and devices that each have a token of their own."""
    key, key_file, file = KEYS[algorithm](), directory / "key", directory / "jwt.yml"
    if isinstance(key, bytes):
        setting, contents = "secret-file", key
    else:
        setting = "public-key"
        contents = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    key_file.write_bytes(contents)
    file.write_text(f"{setting}: {key_file}\naudience: []\n")
    names, expiry = (f"device{number}" for number in range(count)), int(time.time()) + 3600
    return file, [(name, jwt.encode({"sub": name, "exp": expiry}, key, algorithm).encode()) for name in names]


def compare_tokens(directory: Path, count: int, rounds: int) -> None:
    for algorithm in KEYS:
        file, logins = token_fleet(directory, algorithm, count)
        secs, cpu_secs = medians_of([after_a_start(file, logins, "jwt") for _ in range(rounds)])
        print(f"{count} devices, {algorithm} tokens: {count / secs:,.0f} a second, broker CPU {cpu_secs / count * 1e6:.0f} µs each")


def probe(endpoint: Endpoint, parent: Connection) -> None:
    """Sends itself messages until the parent asks for their round trips, in milliseconds."""
    wire = Wire(endpoint, V5)
    wire.connect("probe", username="user0", password=PASSWORD)
    wire.subscribe("probe")
    parent.send("connected")
    round_trips = []
    while not parent.poll(PROBE_INTERVAL_SECS):
        sent = time.monotonic()
        wire.publish("probe")
        wire.expect_message()
        round_trips.append((time.monotonic() - sent) * 1000)
    parent.send(round_trips)


def flood(broker: SpawnedBroker, source: str, name: str, parent: Connection) -> None:
    """Sends wrong logins from `source` until the parent asks for the numbers of their reason codes."""
    reasons: collections.Counter[int | str] = collections.Counter()
    with selectors.DefaultSelector() as selector:
        began, sent = time.monotonic(), 0
        parent.send("begun")
        while not parent.poll():
            while sent < (time.monotonic() - began) * WRONG_PER_SEC:
                wire = Wire(broker, V5, source=source)
                wire.send(connect(V5, f"w{sent}", username=name.format(sent), password=f"guess{sent}".encode()))
                selector.register(wire.socket, selectors.EVENT_READ, wire)
                sent += 1
            for key, _ in selector.select(1 / WRONG_PER_SEC):
                selector.unregister(key.fileobj)
                reasons[outcome(key.data)] += 1
                key.data.close()
    parent.send(reasons)


@contextlib.contextmanager
def beside(target: Callable[..., None], *arguments: object) -> Iterator[list]:
    """Runs `target` in another process meanwhile. The list gets its result."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=target, args=(*arguments, theirs), daemon=True)
    process.start()
    theirs.close()
    ours.recv()
    result: list = []
    yield result
    ours.send("stop")
    result.append(ours.recv())
    process.join()


def own_logins(users: Path, logins: list[Login]) -> bool:
    with started(users) as broker:
        with beside(probe, broker.endpoint) as round_trips:
            first = storm(broker, logins)
        again = storm(broker, logins)
        peak_mib = int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{broker.process.pid}/status").read_text())[0]) / 1024
    p99 = statistics.quantiles(round_trips[0], n=100, method="inclusive")[98]
    print(f"{len(logins)} own Argon2id logins: {first:.1f} s at first, {again:.2f} s to reconnect")
    print(f"  meanwhile: a connected client's p99 {p99:.1f} ms, the broker's peak memory {peak_mib:.0f} MiB")
    return again <= 3 and p99 < 50


def beside_floods(users: Path, logins: list[Login]) -> bool:
    holds = True
    for what, source, name in (
        ("another address, the same user", "127.0.0.2", "user1"),
        ("the same address, another user", "127.0.0.1", "user0"),
        ("the same address, unknown users", "127.0.0.1", "nobody{}"),
    ):
        with started(users) as broker, beside(flood, broker, source, name) as reasons:
            time.sleep(FLOOD_LEAD_SECS)
            slowest = max(storm(broker, [login]) for login in logins[1:11])
        print(f"beside {WRONG_PER_SEC} wrong logins a second ({what}): the slowest of ten first logins took {slowest:.2f} s")
        holds &= slowest <= 2 and set(reasons[0]) <= {BAD_LOGIN, UNAVAILABLE}
    return holds


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh login-storm",
        description=__doc__,
        epilog="Fails on a wrong answer, or if a fleet takes more than twice the time of anonymous devices, a reconnect more "
        "than 3 s, a right login beside wrong ones more than 2 s, or a connected client's p99 50 ms or more.",
    )
    parser.add_argument("--logins", type=int, default=10_000, help="devices of a fleet")
    parser.add_argument("--own-logins", type=int, default=500, help="devices with passwords of their own")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", choices=PARTS, action="append", help="repeatable (all)")
    options = parser.parse_args()
    parts, results = set(options.only or PARTS), []
    with tempfile.TemporaryDirectory() as name:
        if "fleets" in parts:
            results.append(compare_fleets(Path(name), options.logins, options.rounds))
        if "tokens" in parts:
            compare_tokens(Path(name), options.logins, options.rounds)
        if parts & {"own-logins", "floods"}:
            own, names = Path(name) / "own.yml", [f"user{number}" for number in range(options.own_logins)]
            with ThreadPoolExecutor(os.cpu_count()) as pool:
                list(pool.map(lambda user: passwd(own, user), names))
            logins: list[Login] = [(user, PASSWORD) for user in names]
            results += [run(own, logins) for part, run in (("own-logins", own_logins), ("floods", beside_floods)) if part in parts]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
