# SPDX-License-Identifier: Apache-2.0
"""What a release has stored opens whole in this build."""

import contextlib
import lzma
import subprocess

import pytest

from harness import DEADLINE
from harness.broker import binary
from harness.cluster import get
from harness.login import log_in
from harness.releases.archives import (
    BEFORE_0_3,
    RELEASE_0_3,
    RELEASE_0_4,
    RELEASE_0_5,
    RELEASE_0_6,
    each_release,
    import_keys,
    three_nodes,
    unpack,
)
from harness.servers.redis import Redis, store_flags
from harness.sessions import await_held
from releases.compatibility import bans, tenancy, wills
from releases.compatibility.content import Content

ENGINES = ("redb", "fjall")


def verify(release, prefix, nodes, *, has_outbox=False):
    Content(prefix, nodes).verify(has_outbox=has_outbox)
    bans.verify(release, prefix, nodes)
    tenancy.verify(release, prefix, nodes, has_outbox=has_outbox)


def store(*arguments, stdin=b""):
    ended = subprocess.run([binary(), "store", *arguments], input=stdin, capture_output=True, timeout=DEADLINE, check=False)
    assert ended.returncode == 0, ended


@pytest.mark.parametrize("way", ENGINES)
@each_release("redb.tar.xz", RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_an_embedded_store_opens(release, way, spawn, tmp_path):
    flags = store_flags(way, unpack(release / f"{way}.tar.xz", tmp_path / "store"))
    verify(release, "single", [spawn(arguments=flags, listeners=tenancy.listeners())])


@pytest.mark.parametrize("way", ENGINES)
@each_release("redb.tar.xz", RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_an_embedded_store_passes_the_offline_check(release, way, tmp_path):
    store("check", *store_flags(way, unpack(release / f"{way}.tar.xz", tmp_path / "store")))


@pytest.mark.parametrize("way", ENGINES)
@each_release("dump.xz", RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_a_dump_loads(release, way, spawn, tmp_path):
    flags = store_flags(way, tmp_path / "store")
    store("load", "-", *flags, stdin=lzma.decompress((release / "dump.xz").read_bytes()))
    verify(release, "single", [spawn(arguments=flags, listeners=tenancy.listeners())])


@each_release("redis.xz", RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_the_keys_in_redis_open(release, spawn):
    with contextlib.closing(Redis()) as redis:
        import_keys(redis, release / "redis.xz")
        broker = spawn(arguments=store_flags("redis", None, redis), listeners=tenancy.listeners())
        verify(release, "single", [broker])
        broker.stop()


@each_release("cluster.tar.xz", RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_the_folders_of_three_nodes_open(release, tmp_path):
    with three_nodes(unpack(release / "cluster.tar.xz", tmp_path / "nodes"), listeners=tenancy.listeners()) as cluster:
        members = get(cluster.nodes[0], "/cluster/ms")[1]
        assert sorted(each["name"] for each in members) == ["node1", "node2", "node3"]
        assert all(node.metric("corqtt_raft_snapshot_index") for node in cluster.nodes)
        await_held(cluster.nodes[0], [])
        verify(release, "early", cluster.nodes)
        verify(release, "late", cluster.nodes, has_outbox=True)
        for prefix in wills.PREFIXES:
            wills.verify_due(release, prefix, cluster.nodes)
        if release not in BEFORE_0_3:
            log_in(cluster.nodes[1])
