# SPDX-License-Identifier: Apache-2.0
"""A broker or a cluster that has the tenants acme and bolt."""

import contextlib

import pytest

from harness.cluster import running
from harness.tenants import TENANTS, Clients, listeners, put


@pytest.fixture
def clients():
    with Clients() as opened:
        yield opened


@pytest.fixture
def start_node(spawn):
    def start(**settings):
        node = spawn(listeners=listeners(), **settings)
        for name in TENANTS[1:]:
            put(node, name)
        return node

    return start


@pytest.fixture
def node(start_node):
    return start_node()


@pytest.fixture
def start_cluster(tmp_path):
    with contextlib.ExitStack() as stack:

        def start(token=None, **settings):
            cluster = stack.enter_context(running(tmp_path, listeners=listeners(), **settings))
            stack.callback(lambda: print(*(node.log_tail(25) for node in cluster.nodes), sep="\n"))
            cluster.await_ready()
            for name in TENANTS[1:]:
                put(cluster.nodes[0], name, token=token)
            return cluster

        yield start
