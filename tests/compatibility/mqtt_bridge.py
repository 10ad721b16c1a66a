# SPDX-License-Identifier: Apache-2.0
"""The session `$bridge:hub` of an MQTT bridge, with a queue and unfinished QoS 2 in both directions. The test plays the remote.

Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import json
import socket
from collections.abc import Iterator
from pathlib import Path

import yaml

from bridges.brokers import bridge, report, rule
from bridges.test_wire import accept
from cluster.sessions import admitted, leave, payloads_so_far, resumed
from compatibility.content import FOREVER, UNRELEASED_ID
from harness import DEADLINE, V5, V311
from harness.broker import SpawnedBroker
from harness.redis import store_flags
from harness.transport import LOOPBACK
from harness.wire import PUBCOMP, PUBLISH, PUBREC, PUBREL, Wire, ack, persistent, publish

ARCHIVE = "mqtt-bridge.tar.xz"
# Of the outgoing messages in flight.
PACKET_IDS = "packet-ids.json"
# (QoS, payload)
QUEUED = [(1, b"first"), (2, b"long " * 2000), (2, b"third")]


@contextlib.contextmanager
def running(folder: Path, *, has_session: bool) -> Iterator[tuple[SpawnedBroker, Wire]]:
    """The broker, which is killed at the end, and the remote's end of its bridge."""
    # The session records its subscriptions by address, and the free port may be the one in the fixture.
    host = "127.0.0.2" if has_session else LOOPBACK
    with socket.create_server((host, 0)) as server:
        server.settimeout(DEADLINE)
        rules = rule("out/#", qos=2), rule("in/#", "in", 2)
        conf = {"mqtt": {"bridges": [bridge(server.getsockname()[1], *rules, host=host, version=V311, notifications=False)]}}
        flags = [*store_flags("fjall", folder / "store"), "--node-name=single"]
        broker = SpawnedBroker(conf=yaml.safe_dump(conf), arguments=flags, shards=2, level="info")
        try:
            with contextlib.closing(accept(server, present=has_session, filters=["in/#"])) as remote:
                server.close()
                yield broker, remote
        finally:
            broker.kill()


def write(folder: Path) -> None:
    with running(folder, has_session=False) as (broker, remote):
        report(broker)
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
