# SPDX-License-Identifier: Apache-2.0
"""What a release has stored opens whole in this build."""

import contextlib
import lzma
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.keeping import READY_SECONDS
from cluster.sessions import await_held
from compatibility.archives import folders_with, import_keys, unpack
from compatibility.content import Content
from harness import DEADLINE
from harness.broker import binary
from harness.cluster import Cluster, get
from harness.redis import Redis, store_flags

pytestmark = pytest.mark.parametrize("release", folders_with("dump.xz"), ids=lambda path: path.name)
ENGINES = ("redb", "fjall")


def store(*arguments, stdin=b""):
    ended = subprocess.run([binary(), "store", *arguments], input=stdin, capture_output=True, timeout=DEADLINE, check=False)
    assert ended.returncode == 0, ended


@pytest.mark.parametrize("way", ENGINES)
def test_an_embedded_store_opens(release, way, spawn, tmp_path):
    flags = store_flags(way, unpack(release / f"{way}.tar.xz", tmp_path / "store"))
    Content("single", [spawn(arguments=flags)]).verify()


@pytest.mark.parametrize("way", ENGINES)
def test_an_embedded_store_passes_the_offline_check(release, way, tmp_path):
    store("check", *store_flags(way, unpack(release / f"{way}.tar.xz", tmp_path / "store")))


@pytest.mark.parametrize("way", ENGINES)
def test_a_dump_loads(release, way, spawn, tmp_path):
    flags = store_flags(way, tmp_path / "store")
    store("load", "-", *flags, stdin=lzma.decompress((release / "dump.xz").read_bytes()))
    Content("single", [spawn(arguments=flags)]).verify()


def test_the_keys_in_redis_open(release, spawn):
    with contextlib.closing(Redis()) as redis:
        import_keys(redis, release / "redis.xz")
        broker = spawn(arguments=store_flags("redis", None, redis))
        Content("single", [broker]).verify()
        broker.stop()


def test_the_folders_of_three_nodes_open(release, tmp_path):
    cluster = Cluster(0, places=3, directory=unpack(release / "cluster.tar.xz", tmp_path / "nodes"))
    try:
        # No node is up before it has found a majority.
        with ThreadPoolExecutor(3) as pool:
            for node in pool.map(cluster.spawn, range(3)):
                cluster.nodes.append(node)
        cluster.await_ready(seconds=READY_SECONDS)
        members = get(cluster.nodes[0], "/cluster/ms")[1]
        assert sorted(each["name"] for each in members) == ["node1", "node2", "node3"]
        assert all(node.metric("corqtt_raft_snapshot_index") for node in cluster.nodes)
        await_held(cluster.nodes[0], [])
        Content("early", cluster.nodes).verify()
        Content("late", cluster.nodes).verify(has_outbox=True)
        assert not any(node.panicked for node in cluster.nodes)
    finally:
        cluster.kill()
        print(*(node.log_tail(25) for node in cluster.nodes), sep="\n")
