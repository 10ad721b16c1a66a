# SPDX-License-Identifier: Apache-2.0
"""The sessions of users of `auth.sources`, and a back end's session with a filter for all tenants.

Fixtures are written once, so the names and passwords here must not change.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness import V5
from harness.auth.sources import settings_with
from harness.broker import SpawnedBroker
from harness.login import first_login
from harness.servers.redis import store_flags
from harness.sessions import admitted, attempt, leave, payloads_so_far, resumed
from harness.tenants import NOT_AUTHORIZED
from harness.transport import listener
from harness.wire import persistent, will_of
from releases.compatibility.content import FOREVER

ARCHIVE = "sources.tar.xz"
USERS = {
    "staff": {"ann": {"acl": {"#": 3}}, "billing": {"acl": {"$tenants/+/#": 1}}},
    "devices": {"ann": {"acl": {"#": 3}}, "pump": {"acl": {"#": 3}, "tenant": "acme"}},
}


@contextlib.contextmanager
def running(folder: Path) -> Iterator[SpawnedBroker]:
    """Each source has its own listener. The broker is killed at the end."""
    files = {
        source: ("file", {"password-hash": 0, "users": {name: user | {"password": "secret"} for name, user in users.items()}})
        for source, users in USERS.items()
    }
    listeners = [("tcp", listener("tcp") | {"sources": [source]}) for source in USERS]
    flags = [*store_flags("fjall", folder / "store"), "--node-name=single"]
    broker = SpawnedBroker(conf=yaml.safe_dump(settings_with(folder, **files)), listeners=listeners, arguments=flags, level="info")
    try:
        yield broker
    finally:
        broker.kill()


def login(name: str) -> dict:
    return {"username": name, "password": b"secret", **persistent(V5, FOREVER)}


def write(folder: Path) -> None:
    folder.mkdir()
    with running(folder) as broker:
        staff, devices = broker.endpoints
        first_login(broker).put("/api/v1/tenants/acme")
        for door, name, user, topic in (
            (staff, "of-staff", "ann", "news"),
            (devices, "of-devices", "ann", "news"),
            (devices, "pump", "pump", "meter"),
            (staff, "billing", "billing", "$tenants/+/meter"),
        ):
            wire, _ = admitted(door, V5, name, **login(user))
            wire.subscribe(topic, 1)
            leave(wire)
        mortals = []
        for user, topic in (("ann", "news"), ("pump", "meter")):
            mortals.append(admitted(devices, V5, "mortal", **login(user), will=will_of(V5, topic, b"will"), will_qos=1)[0])
            # After SUBACK the will is stored, with its login.
            mortals[-1].subscribe("unused")
            assert mortals[-1].publish(topic, user.encode(), qos=1).reason == 0


def verify(folder: Path) -> None:
    with running(folder) as broker:
        staff, devices = broker.endpoints
        # The same name in another source is another user.
        for door, name in ((devices, "of-staff"), (staff, "of-devices")):
            assert attempt(door, V5, name, **login("ann"))[1].reason == NOT_AUTHORIZED
        readers = {
            "ann": [resumed(staff, V5, "of-staff", **login("ann")), resumed(devices, V5, "of-devices", **login("ann"))],
            "pump": [resumed(devices, V5, "pump", **login("pump")), resumed(staff, V5, "billing", **login("billing"))],
        }
        topics = []
        for user, wires in readers.items():
            for wire in wires:
                messages = [wire.expect_message() for _ in range(2)]
                assert [each.payload for each in messages] == [user.encode(), b"will"]
                topics.append({each.topic for each in messages})
        assert topics == [{"news"}, {"news"}, {"meter"}, {"$tenants/acme/meter"}]
        assert payloads_so_far(readers["pump"][1], resumed(devices, V5, "mortal", **login("pump")), "meter", 1) == []
