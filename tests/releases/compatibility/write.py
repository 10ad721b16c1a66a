# SPDX-License-Identifier: Apache-2.0
"""Writes all fixtures of a release. They are written once, and never again with a later binary.

    CORQTT_BIN=RELEASE PYTHONPATH=tests target/test-venv/bin/python -m releases.compatibility.write COMMIT

It needs root, Redis, PostgreSQL, kcat and the jars of Kafka.
Brokers end by SIGKILL, so their files are as a crash leaves them. 8f472fa has no route that makes a ban; its bans were
written by that commit with 8f472fa/ban.patch.
"""

import argparse
import contextlib
import lzma
import subprocess
import tempfile
import threading
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from harness import V5, Deadline
from harness.backup import Operator, has_moving_session
from harness.broker import SpawnedBroker, binary
from harness.cluster import running
from harness.http import Api
from harness.login import first_login
from harness.releases import archives, backlog
from harness.releases.archives import ClusterApart
from harness.servers.redis import Redis, store_flags
from harness.sessions import BANNED, HASTY, admitted, attempt, await_held
from harness.snapshots import fill_log
from harness.traffic.backups import keep_moving
from harness.wire import persistent
from releases.compatibility import (
    bans,
    counters,
    delayed,
    downtime,
    events,
    fleet,
    full_output,
    handed_over,
    host,
    init_folders,
    interface,
    kafka_letters,
    letters,
    managed_users,
    mqtt_bridge,
    outbox,
    repair,
    rewriting,
    services,
    shared_groups,
    sink,
    sources,
    spools,
    tenancy,
    wills,
)
from releases.compatibility.content import FOREVER, Content


def write_content(prefix: str, nodes: Sequence[SpawnedBroker]) -> tuple[Content, Content]:
    """Outside the tenants and inside one. Both hold connections, which must stay open until the nodes are killed."""
    content = Content(prefix, nodes)
    ban(nodes, content.banned)
    bans.write(prefix, nodes[0])
    content.write()
    return content, tenancy.write(prefix, nodes)


def ban(nodes: Sequence[SpawnedBroker], client_id: str) -> None:
    Api(nodes[0]).post(f"/api/v1/mqtt/blacklist/{client_id}")
    deadline = Deadline(f"{client_id} is banned")
    while any(attempt(node, V5, client_id, clean=True, block=None)[1].reason != BANNED for node in nodes):
        deadline.pause()


def write_store(flags: Sequence[str]) -> None:
    broker = SpawnedBroker(arguments=flags, listeners=tenancy.listeners(), shards=2)
    try:
        _content = write_content("single", [broker])
    finally:
        broker.kill()


def write_cluster(folder: Path) -> None:
    """The content "early" is in the raft snapshot, the content "late" in the log after it."""
    cluster = ClusterApart(3, directory=folder, cluster={"link-stall": "1s"}, listeners=tenancy.listeners(), shards=2, level="info")
    try:
        cluster.await_votes()
        first_login(cluster.nodes[0])
        _early = write_content("early", cluster.nodes), wills.write_due("early", cluster.nodes)
        fill_log(cluster)
        late, _device = write_content("late", cluster.nodes), wills.write_due("late", cluster.nodes)
        doors = cluster.nodes[0], tenancy.doors(cluster.nodes, "late-active")[0]
        publishers = [admitted(door, V5, "publisher", clean=True, block=None)[0] for door in doors]
        cluster.nodes[2].kill()
        for content, publisher in zip(late, publishers, strict=True):
            content.write_to_outbox(publisher)
        await_held(cluster.nodes[0], ["node3"], len(late))
    finally:
        cluster.kill()


def write_replicas(folder: Path) -> None:
    settings = {"listeners": tenancy.listeners(), "shards": 2, "level": "info"}
    cluster = ClusterApart(3, directory=folder, store="fjall", cluster=dict(HASTY), at_once=True, **settings)
    try:
        cluster.await_votes()
        _content = write_content("copied", cluster.nodes)
    finally:
        cluster.kill()


def write_backup(folder: Path, release: Path) -> None:
    """Taken in the middle of a hand-over of the session "moving"."""
    operator, stop = Operator(folder), threading.Event()
    with running(folder, more=operator.settings, listeners=tenancy.listeners(), shards=2) as cluster:
        first_login(cluster.nodes[0])
        _content = write_content("saved", cluster.nodes)
        admitted(cluster.nodes[0], V5, "moving", **persistent(V5, FOREVER))
        mover = threading.Thread(target=keep_moving, args=(cluster.nodes, "moving", stop))
        mover.start()
        backup = next(filter(has_moving_session, iter(lambda: operator.back_up(cluster.nodes[0]), None)))
        stop.set()
        mover.join()
    (release / "backup.xz").write_bytes(lzma.compress(backup))


def write_events(folder: Path) -> None:
    folder.mkdir()
    for kind in events.KINDS:
        events.write(folder, kind)


def embedded(write: Callable[[Sequence[str]], None], way: str) -> Callable[[Path], None]:
    return lambda folder: write(store_flags(way, folder))


# Each function fills the folder that becomes this archive.
ARCHIVES: dict[str, Callable[[Path], None]] = {
    **{f"{way}.tar.xz": embedded(write_store, way) for way in ("redb", "fjall")},
    **{backlog.file_name(way): embedded(backlog.write, way) for way in ("redb", "fjall")},
    **{outbox.file_name(way): partial(outbox.write, way=way, kind=ClusterApart) for way in ("redb", "fjall", "redis")},
    "cluster.tar.xz": write_cluster,
    "replicas.tar.xz": write_replicas,
    events.ARCHIVE: write_events,
    **{kind.ARCHIVE: kind.write for kind in (downtime, init_folders, letters, managed_users, mqtt_bridge, repair, sink, sources)},
    **{kind.ARCHIVE: kind.write for kind in (delayed, handed_over, host, shared_groups, spools, wills)},
    **{kind.ARCHIVE: kind.write for kind in (fleet, full_output, kafka_letters, rewriting)},
    mqtt_bridge.RECORDS_ARCHIVE: mqtt_bridge.write_records,
    shared_groups.FAILED_ARCHIVE: shared_groups.write_failed,
    counters.ARCHIVE: partial(counters.write, kind=ClusterApart),
    services.ARCHIVE: services.write,
    services.SEQUENCE_ARCHIVE: partial(services.write, sequence=True),
    services.CLUSTER_ARCHIVE: partial(services.write_cluster, kind=ClusterApart),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", help="names the folder of the fixtures")
    release = archives.FIXTURES / parser.parse_args().commit
    if release in archives.RELEASES:
        parser.error(f"{release} has its fixtures already")
    release.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        for name, write in ARCHIVES.items():
            write(folder / name)
            archives.pack(folder / name, release / name)
        dump = subprocess.check_output([binary(), "store", "dump", *store_flags("redb", folder / "redb.tar.xz")])
        (release / "dump.xz").write_bytes(lzma.compress(dump))
        for name, write in (("redis.xz", write_store), (backlog.file_name("redis"), backlog.write)):
            with contextlib.closing(Redis()) as redis:
                write(store_flags("redis", None, redis))
                archives.export_keys(redis, release / name)
        write_backup(folder, release)
        # Last, because this file marks the folder as complete.
        lines = sorted(line for part in interface.PARTS for line in interface.describe(part, folder))
        (release / "interface.txt").write_text("".join(f"{line}\n" for line in lines))


if __name__ == "__main__":
    main()
