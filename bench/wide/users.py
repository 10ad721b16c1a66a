# SPDX-License-Identifier: Apache-2.0
"""A large users file, and many access rules. With 100,000 users, a start or a change may take 2 s, and must grow linearly."""

import base64
import contextlib
import csv
import itertools
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from harness.broker import Broker
from wide.loads import publishes, send_all
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, elapsed, scenario

REPEATS, MESSAGES = 3, 50_000
FEW_RULES = 10
GOAL_SECONDS_PER_USER = 2 / 100_000
ROLES = yaml.safe_dump({"roles": {"device": {"acl": {"plant/%c/#": "readwrite"}, "username-as-client-id": True}}})


def auth(file: Path) -> dict[str, Any]:
    return {"auth": {"way": "username", "datasource": "file", "conf-path": str(file)}}


def stored_passwords(count: int) -> Iterator[tuple[str, str]]:
    """In the form of `mosquitto_passwd`, which both brokers read."""
    for number in range(count):
        salt, digest = (base64.b64encode(random.randbytes(size)).decode() for size in (12, 64))
        yield f"device-{number}", f"$7$101${salt}${digest}"


def users_file(rig: Rig, count: int) -> Path:
    entries = (f'  "{name}":\n    password: "{stored}"\n    roles: ["device"]\n' for name, stored in stored_passwords(count))
    (file := rig.folder / "users.yml").write_text(f"users:\n{''.join(entries)}{ROLES}")
    return file


@scenario(10_000, "users", mosquitto=True)
def users_start(rig: Rig, count: int) -> Iterator[Timing]:
    (passwords := rig.folder / "passwords").write_text("".join(f"{name}:{stored}\n" for name, stored in stored_passwords(count)))
    settings = auth(users_file(rig, count))
    if not rig.is_mosquitto:
        # The first start creates the store.
        rig.broker().stop()
    yield Timing("A start with a users file", elapsed(lambda: rig.broker(settings, f"password_file {passwords}\n")))


@scenario(10_000, "users")
def users_change(rig: Rig, count: int) -> Iterator[Timing]:
    file, names = users_file(rig, count), (f"new-{number}" for number in itertools.count())
    goal = ("the goal", count * GOAL_SECONDS_PER_USER)
    passwd = elapsed(lambda: rig.command("passwd", file, next(names), "--role=device", stdin="secret"), REPEATS)
    yield Timing("`passwd`", passwd, goal)
    broker = rig.broker(auth(file))
    add = elapsed(lambda: rig.ctl(broker, "users", "add", next(names), "--role=device", stdin="secret"), REPEATS)
    yield Timing("`ctl users add`", add, goal)


def nodes_with_own_files(rig: Rig, text: str, count: int) -> list[Broker]:
    def settings(place: int) -> dict[str, Any]:
        (file := rig.folder / f"users{place}" / "users.yml").parent.mkdir()
        file.write_text(text)
        return auth(file)

    return [rig.broker(settings(0))] if count == 1 else rig.three_nodes(settings)


def import_time(rig: Rig, count: int, size: int) -> tuple[float, float]:
    """The seconds until `size` nodes admit the new users, and the CPU time of those nodes."""
    rig.command("init", rig.folder / "site", "c01=127.0.0.1")
    nodes = nodes_with_own_files(rig, next(rig.folder.glob("site/*/users/mqtt.yml")).read_text() + ROLES, size)
    devices, passwords, seconds = rig.folder / "devices.csv", rig.folder / "passwords.csv", []
    devices.write_text("username,roles\n" + "".join(f"device-{number},device\n" for number in range(count)))
    words = ("users", "import", devices, "--generate", passwords)
    cpu = cpu_seconds(nodes, lambda: seconds.append(elapsed(lambda: rig.ctl(nodes[0], *words))))
    _, *logins = csv.reader(passwords.read_text().splitlines())
    assert len(logins) == count
    for node, (user, password) in itertools.product(nodes, logins[:: count // 20] + logins[-1:]):
        with contextlib.closing(rig.client(node, username=user, password=password.encode())) as device:
            device.expect_alive()
    return seconds[0], cpu


@scenario(10_000, "users")
def users_import(rig: Rig, count: int) -> Iterator[Timing]:
    for size, where in ((1, ""), (3, ", three nodes")):
        with Rig(rig.program) as own:
            seconds, cpu = import_time(own, count, size)
        yield Timing(f"`ctl users import`{where}", seconds, ("the brokers' CPU time", cpu))


def cpu_of_gateway(rig: Rig, broker: Broker, topics: int) -> float:
    """Each message has another topic than the one before, so each is judged."""
    gateway = rig.client(broker, username="gateway", password=b"secret")
    messages = publishes(f"plant/7/signal{number % topics}" for number in range(MESSAGES))
    return cpu_seconds([broker], lambda: send_all(gateway, messages))


def cpu_with_rules(rig: Rig, count: int) -> float:
    filters = [f"plant/+/signal{number}" for number in range(count)]
    (rules := rig.folder / "rules").write_text("user gateway\n" + "".join(f"topic write {name}\n" for name in filters))
    user = {"password": "secret", "acl": dict.fromkeys(filters, "write")}
    (file := rig.folder / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": {"gateway": user}}))
    return cpu_of_gateway(rig, rig.broker(auth(file), f"acl_file {rules}\n"), count)


@scenario(100, "rules", mosquitto=True)
def access_rules(rig: Rig, count: int) -> Iterator[Timing]:
    with Rig(rig.program) as unguarded:
        without = ("without a login", cpu_of_gateway(unguarded, unguarded.broker(), FEW_RULES))
    with Rig(rig.program) as small:
        floor = (f"with {FEW_RULES} rules", cpu_with_rules(small, FEW_RULES))
    yield Timing(f"CPU: 50,000 messages are judged by {FEW_RULES} rules", floor[1], without)
    yield Timing("CPU: 50,000 messages are judged by rules like `plant/+/signalN`", cpu_with_rules(rig, count), floor)
