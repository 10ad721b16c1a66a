# SPDX-License-Identifier: Apache-2.0
"""What a cluster counts across restarts: a tenant's totals, the default of `queued-bytes`, and a node's unfinished starts.

Fixtures are written once, so the values here must not change.
"""

import contextlib
from pathlib import Path

from harness import V5, Deadline
from harness.backup import Operator, corqtt
from harness.cluster import Cluster
from harness.servers.redis import store_flags
from harness.sessions import admitted, leave, resumed
from harness.tenants import Clients, await_totals, exchange, listeners, put
from harness.wire import persistent
from releases.compatibility.content import FOREVER

ARCHIVE = "counters.tar.xz"
# Messages and bytes that the tenant has received and sent.
TOTALS = (10, 1000, 20, 2000)
MOVED = [b"%04000d" % number for number in range(50)]
# After that many, a node pauses.
UNFINISHED_STARTS = 3


def settings() -> dict[str, object]:
    return {"store": "fjall", "listeners": listeners(), "shards": 2, "level": "info"}


def write(folder: Path, kind: type[Cluster]) -> None:
    """Beside the nodes, the folder gets their `backup`, and the `dump` of node2, to which a queue has moved."""
    folder.mkdir()
    operator = Operator(folder)
    cluster = kind(3, directory=folder, at_once=True, more=operator.settings, **settings())
    try:
        cluster.await_votes()
        put(cluster.nodes[0], "acme")
        with Clients() as clients:
            exchange(clients, *cluster.nodes[:2])
        await_totals(cluster.nodes[2], *TOTALS)
        move_a_queue(cluster)
        # A node stores its totals when it stops.
        for place in cluster.places:
            cluster.nodes[place].stop()
            cluster.bring_back(place)
            cluster.await_ready()
            cluster.await_copies(place)
        (folder / "backup").write_bytes(operator.back_up(cluster.nodes[0]))
    finally:
        cluster.kill()
    assert all(path.read_text().count("links/") == 2 for path in folder.glob("*/raft/members"))
    (folder / "dump").write_bytes(corqtt("store", "dump", *store_flags("fjall", folder / "1/store")))
    abandon_starts(cluster, 2)


def move_a_queue(cluster: Cluster) -> None:
    sleeper, _ = admitted(cluster.nodes[0], V5, "moved", **persistent(V5, FOREVER))
    sleeper.subscribe("moved", 1)
    leave(sleeper)
    publisher, _ = admitted(cluster.nodes[0], V5, "publisher", clean=True, block=None)
    for payload in MOVED:
        assert publisher.publish("moved", payload, qos=1).reason == 0
    resumed(cluster.nodes[1], V5, "moved", **persistent(V5, FOREVER)).close()


def abandon_starts(cluster: Cluster, place: int) -> None:
    """Without its peers, the node cannot finish a start."""
    counter, deadline = cluster.directory / f"{place}/raft/unfinished-starts", Deadline("the node has counted its starts")
    while not counter.exists() or counter.stat().st_size < UNFINISHED_STARTS:
        with contextlib.suppress(AssertionError):
            cluster.spawn(place, start_seconds=1).kill()
        deadline.pause()
