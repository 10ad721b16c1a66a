# SPDX-License-Identifier: Apache-2.0
"""Writes the fixtures of a release. They are written once, and never again with a later binary.

    CORQTT_BIN=RELEASE PYTHONPATH=tests target/test-venv/bin/python -m compatibility.write COMMIT

Brokers end by SIGKILL, so their files are as a crash leaves them. 8f472fa has no route that makes a ban; its bans were
written by that commit with 8f472fa/ban.patch.
"""

import argparse
import contextlib
import lzma
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path

from cluster.figures import running
from cluster.sessions import HASTY, admitted, attempt, await_held
from compatibility import archives, backlog, interface, services
from compatibility.content import BANNED, FOREVER, Content
from harness import V5, Deadline
from harness.backup import Operator, has_moving_session
from harness.broker import SpawnedBroker, binary
from harness.cluster import Cluster
from harness.http import Api
from harness.login import first_login
from harness.redis import Redis, store_flags
from harness.wire import UNSUBACK, persistent, unsubscribe
from stores.traffic import keep_moving


class ClusterApart(Cluster):
    """A node remembers its peers' addresses. These are loopback addresses on which no other test listens."""

    def host(self, place: int) -> str:
        return f"127.84.72.{place + 1}"


def ban(nodes: Sequence[SpawnedBroker], client_id: str) -> None:
    Api(nodes[0]).post(f"/api/v1/mqtt/blacklist/{client_id}")
    deadline = Deadline(f"{client_id} is banned")
    while any(attempt(node, V5, client_id, clean=True, block=None)[1].reason != BANNED for node in nodes):
        deadline.pause()


def write_store(flags: Sequence[str]) -> None:
    broker = SpawnedBroker(arguments=flags, shards=2)
    content = Content("single", [broker])
    ban([broker], content.banned)
    content.write()
    broker.kill()


def write_backlogs(folder: Path, release: Path) -> None:
    for way in ("redb", "fjall"):
        backlog.write(store_flags(way, folder / f"backlog-{way}"))
        archives.pack(folder / f"backlog-{way}", release / backlog.file_name(way))
    with contextlib.closing(Redis()) as redis:
        backlog.write(store_flags("redis", None, redis))
        archives.export_keys(redis, release / backlog.file_name("redis"))


def write_cluster(folder: Path) -> None:
    """The content "early" is in the raft snapshot, the content "late" in the log after it."""
    cluster = ClusterApart(3, directory=folder, cluster={"link-stall": "1s"}, shards=2, level="info")

    def write(prefix: str) -> Content:
        content = Content(prefix, cluster.nodes)
        ban(cluster.nodes, content.banned)
        content.write()
        return content

    try:
        cluster.await_votes()
        content = write("early")
        fill_log(cluster)
        content = write("late")
        publisher, _ = admitted(cluster.nodes[0], V5, "publisher", clean=True, block=None)
        cluster.nodes[2].kill()
        content.write_to_outbox(publisher)
        await_held(cluster.nodes[0], ["node3"])
    finally:
        cluster.kill()


def write_replicas(folder: Path) -> None:
    cluster = ClusterApart(3, directory=folder, store="fjall", cluster=dict(HASTY), shards=2, level="info", at_once=True)
    try:
        cluster.await_votes()
        content = Content("copied", cluster.nodes)
        ban(cluster.nodes, content.banned)
        content.write()
    finally:
        cluster.kill()


def write_backup(folder: Path, release: Path) -> None:
    """Taken in the middle of a hand-over of the session "moving"."""
    operator, stop = Operator(folder), threading.Event()
    with running(folder, more=operator.settings, shards=2) as cluster:
        first_login(cluster.nodes[0])
        content = Content("saved", cluster.nodes)
        ban(cluster.nodes, content.banned)
        content.write()
        admitted(cluster.nodes[0], V5, "moving", **persistent(V5, FOREVER))
        mover = threading.Thread(target=keep_moving, args=(cluster.nodes, "moving", stop))
        mover.start()
        backup = next(filter(has_moving_session, iter(lambda: operator.back_up(cluster.nodes[0]), None)))
        stop.set()
        mover.join()
    (release / "backup.xz").write_bytes(lzma.compress(backup))


def fill_log(cluster: Cluster) -> None:
    """Changes routes until every node has made a raft snapshot."""
    client, _ = admitted(cluster.nodes[0], V5, "filler", clean=True, block=None)
    while not all(node.metric("corqtt_raft_snapshot_index") for node in cluster.nodes):
        for _ in range(200):
            client.subscribe("filler")
            client.send(unsubscribe(V5, 1, "filler"))
            client.expect(UNSUBACK)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", help="names the folder of the fixtures")
    parser.add_argument("--stores-only", action="store_true", help="for a store format that no release has yet")
    parser.add_argument("--replicas-only", action="store_true", help="the same for the format of the copies")
    parser.add_argument("--backup-only", action="store_true", help="the same for the format of backups")
    arguments = parser.parse_args()
    release = archives.HERE / arguments.commit
    release.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        if arguments.replicas_only:
            write_replicas(folder / "replicas")
            archives.pack(folder / "replicas", release / "replicas.tar.xz")
            return
        write_backup(folder, release)
        if arguments.backup_only:
            return
        for way in ("redb", "fjall"):
            write_store(store_flags(way, folder / way))
            archives.pack(folder / way, release / f"{way}.tar.xz")
        dump = subprocess.check_output([binary(), "store", "dump", *store_flags("redb", folder / "redb")])
        (release / "dump.xz").write_bytes(lzma.compress(dump))
        with contextlib.closing(Redis()) as redis:
            write_store(store_flags("redis", None, redis))
            archives.export_keys(redis, release / "redis.xz")
        write_backlogs(folder, release)
        write_cluster(folder / "cluster")
        archives.pack(folder / "cluster", release / "cluster.tar.xz")
        if arguments.stores_only:
            return
        services.write(folder / "services")
        archives.pack(folder / "services", release / services.ARCHIVE)
        services.write_cluster(folder / "users", ClusterApart)
        archives.pack(folder / "users", release / services.CLUSTER_ARCHIVE)
        lines = sorted(line for part in interface.PARTS for line in interface.describe(part, folder))
        (release / "interface.txt").write_text("".join(f"{line}\n" for line in lines))


if __name__ == "__main__":
    main()
