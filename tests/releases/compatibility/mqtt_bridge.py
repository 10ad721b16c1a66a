# SPDX-License-Identifier: Apache-2.0
"""The session `$bridge:hub` of an MQTT bridge, with a queue and unfinished QoS 2 in both directions. The test plays the remote.

A second archive has a store for each kind of record that a bridge keeps among its session's subscriptions.
Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import json
import socket
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness import DEADLINE, V5, V311
from harness.backup import corqtt
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.packets import accept, short_packet
from harness.broker import SpawnedBroker
from harness.http import Api
from harness.releases.archives import RELEASE_0_6, unpack
from harness.servers.redis import store_flags
from harness.sessions import admitted, leave, payloads_so_far, resumed
from harness.transport import LOOPBACK
from harness.waiting import until
from harness.wire import PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, SUBSCRIBE, Wire, ack, persistent, publish, utf8
from releases.compatibility.content import FOREVER, PROPERTIES, UNRELEASED_ID, block

ARCHIVE, RECORDS_ARCHIVE = "mqtt-bridge.tar.xz", "bridge-records.tar.xz"
# The id that the release has generated, from 0.7.0 on.
CLIENT_ID = "client-id.txt"
# Of the outgoing messages in flight.
PACKET_IDS = "packet-ids.json"
# The session records its subscriptions by address, and a free port may be the one in the fixture.
OTHER_HOST = "127.0.0.2"
# (QoS, payload)
QUEUED = [(1, b"first"), (2, b"long " * 2000), (2, b"third")]


@contextlib.contextmanager
def running(folder: Path, *, has_session: bool) -> Iterator[tuple[SpawnedBroker, Wire]]:
    """The broker, which is killed at the end, and the remote's end of its bridge."""
    host = OTHER_HOST if has_session else LOOPBACK
    with socket.create_server((host, 0)) as server:
        server.settimeout(DEADLINE)
        rules = rule("out/#", qos=2), rule("in/#", "in", 2)
        hub = bridge(server.getsockname()[1], *rules, host=host, version=V311, notifications=False)
        # a crash may have left the packet ids of retried dead letters open
        terms = {"present": has_session, "filters": ["in/#"], "may_release": (0x4000, 0xC000)}
        with single(folder, hub) as broker, contextlib.closing(accept(server, **terms)) as remote:
            server.close()
            yield broker, remote


def write(folder: Path) -> None:
    with running(folder, has_session=False) as (broker, remote):
        (folder / CLIENT_ID).write_text(report(broker)["client_id"])
        listener, _ = admitted(broker, V5, "listener", **persistent(V5, FOREVER))
        listener.subscribe("in/#", 2)
        leave(listener)
        remote.send(publish(V311, "in/a", b"unreleased", qos=2, pid=UNRELEASED_ID))
        remote.expect(PUBREC)
        publisher, _ = admitted(broker, V5, "publisher", clean=True, block=None)
        pids = {}
        for payload in ("received", "sent"):
            assert publisher.publish("out/a", payload.encode(), qos=2).reason == 0
            pids[payload] = remote.expect(PUBLISH).pid
        remote.send(ack(PUBREC, pids["received"]))
        remote.expect(PUBREL)
        remote.close()
        report(broker, lambda found: found["state"] != "connected")
        for qos, payload in QUEUED:
            assert publisher.publish("out/a", payload, qos=qos).reason == 0
    (folder / PACKET_IDS).write_text(json.dumps(pids))


def verify(folder: Path) -> None:
    pids = json.loads((folder / PACKET_IDS).read_text())
    with running(folder, has_session=True) as (broker, remote):
        assert remote.expect(PUBREL).pid == pids["received"]
        remote.send(ack(PUBCOMP, pids["received"]))
        again = remote.expect_message()
        assert (again.pid, again.dup, again.payload) == (pids["sent"], True, b"sent")
        publisher, _ = admitted(broker, V5, "publisher", clean=True, block=None)
        assert payloads_so_far(remote, publisher, "out/a", 2) == [payload for _, payload in QUEUED]

        # The broker must know this packet id, and not take the repeat for another message.
        remote.send(publish(V311, "in/a", b"unreleased", qos=2, pid=UNRELEASED_ID, dup=True))
        remote.expect(PUBREC)
        remote.send(ack(PUBREL, UNRELEASED_ID))
        remote.expect(PUBCOMP)
        listener = resumed(broker, V5, "listener")
        assert payloads_so_far(listener, publisher, "in/a", 2) == [b"unreleased"]


@contextlib.contextmanager
def single(folder: Path, *bridges: dict, name: str = "single") -> Iterator[SpawnedBroker]:
    """The broker is killed at the end."""
    flags = [*store_flags("fjall", folder / "store"), f"--node-name={name}"]
    broker = SpawnedBroker(conf=yaml.safe_dump({"mqtt": {"bridges": list(bridges)}}), arguments=flags, shards=2, level="info")
    try:
        yield broker
    finally:
        broker.kill()


@contextlib.contextmanager
def played(folder: Path, host: str, direction: str) -> Iterator[tuple[SpawnedBroker, socket.socket]]:
    """A broker with a bridge for `t/#`, and the socket at which the test plays its remote."""
    with socket.create_server((host, 0)) as server:
        server.settimeout(DEADLINE)
        hub = bridge(server.getsockname()[1], rule("t/#", direction), host=host, version=V311, notifications=False)
        with single(folder, hub) as broker:
            yield broker, server


def unversioned(remote: SpawnedBroker) -> dict:
    hub = bridge(remote.port, rule("out/#"), notifications=False)
    return {key: value for key, value in hub.items() if key != "protocol"}


def filters_of(broker: SpawnedBroker) -> list[str]:
    return Api(broker).get("/api/v1/client", id="$bridge:hub")["client"]["topic_filters"]


def assert_recorded(folder: Path, record: str) -> None:
    assert record.encode().hex() in corqtt("store", "dump", *store_flags("fjall", folder / "store")).decode(), record


def write_records(folder: Path) -> None:
    folder.mkdir()
    write_version_5(folder / "version-5")
    write_owed(folder / "owed")
    write_difference(folder / "difference")
    # A start without the bridge leaves its session nothing but the record that its id is the name.
    with single(unpack(RELEASE_0_6 / ARCHIVE, folder / "named")) as broker:
        until(lambda: filters_of(broker), lambda found: "out/#" not in found, "the session takes nothing more")
        broker.stop()
    assert_recorded(folder / "named", "$SYS/bridge/named-id")


def write_version_5(folder: Path) -> None:
    with contextlib.ExitStack() as stack:
        stack.callback((remote := SpawnedBroker()).kill)
        broker = stack.enter_context(single(folder, unversioned(remote)))
        (folder / CLIENT_ID).write_text(report(broker)["client_id"])
        remote.kill()
        report(broker, lambda found: found["state"] != "connected")
        assert admitted(broker, V5, "publisher")[0].publish("out/a", b"queued", qos=1, block=block()).reason == 0
    assert_recorded(folder, "$SYS/bridge/v5")


def write_owed(folder: Path) -> None:
    """The remote has lost its session, and gets the retained messages once it has acknowledged the queue."""
    with played(folder, LOOPBACK, "out") as (broker, server):
        remote, (publisher, _) = accept(server), admitted(broker, V5, "publisher")
        report(broker)
        assert publisher.publish("t/retained", b"retained", qos=1, retain=True).reason == 0
        remote.expect_message()
        report(broker, lambda found: found["out"]["messages"] == 1 and found["queued"] == 0)
        remote.close()
        report(broker, lambda found: found["state"] != "connected")
        assert publisher.publish("t/queued", b"queued", qos=1).reason == 0
        with contextlib.closing(accept(server)) as remote:
            assert remote.expect(PUBLISH).payload == b"queued"
            broker.stop()
    assert_recorded(folder, "$SYS/bridge/retained")


def write_difference(folder: Path) -> None:
    """Two changes of a retained message have crossed, and the bridge has not yet fetched the remote's value."""
    with played(folder, LOOPBACK, "both") as (broker, server), contextlib.closing(accept(server, filters=["t/#"])) as remote:
        report(broker)
        assert admitted(broker, V5, "publisher")[0].publish("t/crossed", b"here", qos=1, retain=True).reason == 0
        ours = remote.expect(PUBLISH)
        assert remote.publish("t/crossed", b"there", qos=1, retain=True).reason == 0
        remote.send(ack(PUBACK, ours.pid))
        report(broker, lambda found: found["out"]["messages"] == 1 and found["queued"] == 0)
        broker.stop()
    assert_recorded(folder, "$SYS/bridge/differs/t/crossed")


def verify_version_5(folder: Path, remote: SpawnedBroker) -> None:
    """Under another node name, the broker would generate another id. Only MQTT 5 carries the properties."""
    far, _ = admitted(remote, V5, "far")
    far.subscribe("out/#", 1)
    with single(folder, unversioned(remote), name="renamed") as broker:
        message = far.expect_message()
        assert (message.payload, message.properties.get("content_type")) == (b"queued", PROPERTIES["content_type"])
        assert report(broker)["client_id"] == (folder / CLIENT_ID).read_text()


def verify_named(folder: Path, remote: SpawnedBroker) -> None:
    with single(folder, unversioned(remote)) as broker:
        assert report(broker)["client_id"] == "corqtt-hub"


def verify_owed(folder: Path) -> None:
    """The remote has its session now, so only the record brings the retained message."""
    with played(folder, OTHER_HOST, "out") as (_, server), contextlib.closing(accept(server, present=True)) as remote:
        messages = [remote.expect_message() for _ in range(2)]
        assert [(each.payload, each.retain) for each in messages] == [(b"queued", False), (b"retained", True)]


def verify_difference(folder: Path) -> None:
    with (
        played(folder, OTHER_HOST, "both") as (_, server),
        contextlib.closing(accept(server, present=True, filters=["t/#"])) as remote,
    ):
        kind, body = short_packet(remote.socket)
        assert (kind, body[2:-1]) == (SUBSCRIBE, utf8("t/crossed"))
