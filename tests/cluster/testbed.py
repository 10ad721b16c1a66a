# SPDX-License-Identifier: Apache-2.0
"""A running cluster in a scratch directory, its clients and its tables."""

import contextlib
import sys
import tempfile
from pathlib import Path

from harness import V5, Deadline
from harness.broker import TARGET
from harness.cluster import Cluster
from harness.wire import Wire

TABLES = ("routes", "clients", "wills", "retained")


def client(node):
    wire = Wire(node, V5)
    wire.connect(keep_alive=0)
    return wire


@contextlib.contextmanager
def running(parent=TARGET, count=3, **settings):
    """A cluster on the disk of this tree, or below `parent`; if something is amiss, its logs say more."""
    with tempfile.TemporaryDirectory(prefix="corqtt-cluster-", dir=parent) as directory:
        cluster = Cluster(count, directory=Path(directory).resolve(), level="info", at_once=True, **settings)
        try:
            cluster.await_votes()
            yield cluster
        except BaseException:
            for node in cluster.nodes:
                print(node.log_tail(25), file=sys.stderr)
            raise
        finally:
            cluster.kill()


def await_equal_tables(cluster):
    def digests(place):
        with cluster.inside(place):
            return [cluster.nodes[place].metric("corqtt_table_digest", table=table) for table in TABLES]

    deadline = Deadline("equal tables", 60)
    while any(digests(place) != digests(0) for place in range(1, len(cluster.nodes))):
        deadline.left()
