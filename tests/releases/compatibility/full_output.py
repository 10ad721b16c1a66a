# SPDX-License-Identifier: Apache-2.0
"""Three nodes, of which the third has the full queue of a bridge, and has told the others so in its record.

Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import itertools
import json
from pathlib import Path

from harness import V5
from harness.bridges.brokers import bridge, report, rule
from harness.broker import SpawnedBroker
from harness.faults.keeping import READY_SECONDS
from harness.ports import free_ports
from harness.releases.archives import ClusterApart, three_nodes
from harness.sessions import admitted, payloads_so_far
from harness.tenants import QUOTA_EXCEEDED
from harness.waiting import until
from harness.wire import Wire
from releases.compatibility.outbox import TIMEOUTS

ARCHIVE = "full-output.tar.xz"
# The payloads that the release has acknowledged.
ACCEPTED = "accepted.json"
TOPIC = "out/a"
LIMITS = {"queue-messages": 20}
# The queue stays on the third node while that is down.
SETTINGS = {"store": "fjall", "shards": 2, "level": "info"}


def mqtt(port: int) -> dict:
    return {"limits": LIMITS, "bridges": [bridge(port, rule("out/#"), notifications=False)]}


def publisher(node: SpawnedBroker) -> Wire:
    return admitted(node, V5, "publisher", clean=True, block=None)[0]


def write(folder: Path) -> None:
    settings = {"mqtt": mqtt(free_ports(1)[0])}
    cluster = ClusterApart(2, places=3, directory=folder, at_once=True, cluster=dict(TIMEOUTS), **SETTINGS)
    try:
        cluster.nodes.append(cluster.spawn(2, **settings))
        cluster.await_votes()
        report(cluster.nodes[2], lambda found: found["state"] == "disconnected")
        cluster.nodes[0].stop()
        cluster.nodes[0] = cluster.spawn(0, **settings)
        cluster.await_ready()
        # The first node refuses a message only once it has the record.
        wire, payloads = publisher(cluster.nodes[0]), map(str, itertools.count())
        accepted = list(itertools.takewhile(lambda payload: wire.publish(TOPIC, payload.encode(), qos=1).reason == 0, payloads))
        assert len(accepted) >= LIMITS["queue-messages"]
        # Behind this SUBACK every node has the earlier entries of the log.
        wire.subscribe("unused")
    finally:
        cluster.kill()
    (folder / ACCEPTED).write_text(json.dumps(accepted))


def verify(folder: Path) -> None:
    accepted = [payload.encode() for payload in json.loads((folder / ACCEPTED).read_text())]
    with contextlib.ExitStack() as stack:
        stack.callback((remote := SpawnedBroker()).kill)
        far, _ = admitted(remote, V5, "far")
        far.subscribe(TOPIC, 1)
        cluster = stack.enter_context(three_nodes(folder, absent=1, cluster=dict(TIMEOUTS), mqtt=mqtt(remote.port), **SETTINGS))
        # Without the record, the message would wait in an outbox.
        wire = publisher(cluster.nodes[0])
        assert wire.publish(TOPIC, b"refused", qos=1).reason == QUOTA_EXCEEDED

        cluster.nodes.append(cluster.spawn(2, start_seconds=READY_SECONDS))
        assert [far.expect_message().payload for _ in accepted] == accepted
        until(lambda: wire.publish(TOPIC, b"new", qos=1).reason, (0).__eq__, "the output has room")
        assert payloads_so_far(far, wire, TOPIC, 1) == [b"new"]
