# SPDX-License-Identifier: Apache-2.0
"""The fixtures with a long outbox: the first of three nodes holds QoS 2 messages for a session of the third, which is down.

Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from harness.cluster import Cluster
from harness.releases import archives
from harness.releases.backlog import MESSAGES
from harness.servers.redis import Redis
from harness.sessions import await_held
from harness.traffic.backlog import Consumer, Producer

SESSION = "addressee"
# In the nodes' folder, if the store is Redis.
KEYS = "redis.xz"
# An outbox begins soon, and no node adopts the third one.
TIMEOUTS = {"link-stall": "1s", "dead-node-timeout": "300s", "holder-timeout": "300s"}


def file_name(way: str) -> str:
    return f"outbox-{way}.tar.xz"


def redis_for(way: str) -> contextlib.AbstractContextManager[Redis | None]:
    return contextlib.closing(Redis()) if way == "redis" else contextlib.nullcontext()


def cluster_keys(way: str) -> dict:
    """The cluster on redb keeps one copy of each store, like a cluster that was upgraded from 0.2.0."""
    return TIMEOUTS | ({"replicas": 1} if way == "redb" else {})


def write(folder: Path, way: str, kind: type[Cluster]) -> None:
    with redis_for(way) as redis:
        cluster = kind(3, directory=folder, store=way, redis=redis, cluster=cluster_keys(way), shards=2, level="info", at_once=True)
        try:
            cluster.await_votes()
            Consumer(SESSION).begin(cluster.nodes[2], "outbox").leave()
            producer = Producer(cluster.nodes[0])
            cluster.nodes[2].kill()
            producer.fill("outbox", range(MESSAGES), qos=2)
            await_held(cluster.nodes[0], ["node3"], MESSAGES)
        finally:
            cluster.kill()
        if redis:
            archives.export_keys(redis, folder / KEYS)


@contextlib.contextmanager
def running(folder: Path, way: str) -> Iterator[Cluster]:
    with redis_for(way) as redis:
        if redis:
            archives.import_keys(redis, folder / KEYS)
        with archives.three_nodes(folder, store=way, redis=redis, cluster=cluster_keys(way), level="info") as cluster:
            yield cluster
