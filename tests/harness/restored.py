# SPDX-License-Identifier: Apache-2.0
"""A backup, restored as a new cluster or as a single broker."""

import contextlib

from .backup import corqtt
from .cluster import Cluster
from .servers.redis import store_flags


@contextlib.contextmanager
def restored_cluster(directory, backup, store, redis=None):
    first = directory / "0"
    flags = [f"--storage-path={first / 'store'}", f"--raft-dir={first / 'raft'}", "--node-name=node1", "--raft-bootstrap"]
    assert b"a new cluster" in corqtt("restore", "-", *store_flags(store, first, redis), *flags, stdin=backup)
    cluster = Cluster(3, directory=directory, store=store, redis=redis, level="info")
    try:
        cluster.await_ready()
        yield cluster
    finally:
        cluster.kill()


def restored_broker(spawn, directory, backup):
    flags = store_flags("redb", directory)
    corqtt("restore", "-", *flags, stdin=backup)
    corqtt("store", "check", *flags)
    return spawn(arguments=flags, level="info")
