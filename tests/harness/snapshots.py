# SPDX-License-Identifier: Apache-2.0
"""Makes the nodes of a cluster take Raft snapshots."""

from . import V5, Deadline
from .cluster import Cluster
from .sessions import admitted, leave
from .wire import UNSUBACK, unsubscribe

# With this topic, a snapshot is due after about 140 entries instead of 10,000.
LONG_TOPIC = "x" * 60_000


def fill_log(cluster: Cluster, topic: str = "filler", **login: object) -> None:
    """Changes routes until every node has made another Raft snapshot."""

    def indexes() -> list[int]:
        return [node.metric("corqtt_raft_snapshot_index") for node in cluster.nodes]

    client, _ = admitted(cluster.nodes[0], V5, "filler", clean=True, block=None, **login)
    before, deadline = indexes(), Deadline("every node has made a snapshot", 600)
    while any(old == new for old, new in zip(before, indexes(), strict=True)):
        deadline.left()
        for _ in range(20):
            client.subscribe(topic)
            client.send(unsubscribe(V5, 1, topic))
            client.expect(UNSUBACK)
    leave(client)
