# SPDX-License-Identifier: Apache-2.0
"""A cluster of three brokers, and clients of each."""

import contextlib

import pytest

from harness import V5
from harness.client import World
from harness.cluster import Cluster, running


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    found = Cluster(3, directory=tmp_path_factory.mktemp("cluster"), at_once=True)
    yield found
    found.stop()


@pytest.fixture
def own_cluster(tmp_path):
    """Starts three nodes with settings of the test's own, which it may leave in any state: own_cluster(store="memory")."""
    with contextlib.ExitStack() as stack:

        def start(**settings):
            found = stack.enter_context(running(tmp_path, **settings))
            stack.callback(look_back, found)
            found.await_ready()
            return found

        yield start


def look_back(cluster):
    # pytest shows it if the test has failed
    print(*(node.log_tail(25) for node in cluster.nodes), sep="\n")
    assert not any(node.panicked for node in cluster.nodes)


@pytest.fixture
def worlds(cluster):
    """Clients of each node, driven by one loop."""
    opened = [World(node, V5) for node in cluster.nodes]
    for world in opened:
        world.loop = opened[0].loop
    yield opened
    for world in opened:
        world.close()
