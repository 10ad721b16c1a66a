# SPDX-License-Identifier: Apache-2.0
"""A rolling upgrade from the latest release. What must happen follows from the protocol levels of the two binaries."""

import contextlib
import functools
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from harness import Deadline
from harness.broker import binary
from harness.cluster import Cluster
from harness.sessions import ADOPTION_SECONDS

LEVEL = "corqtt_cluster_protocol_level"


@functools.cache
def level_of(program: str | Path) -> int:
    """The protocol level of a cluster that this binary founds."""
    with tempfile.TemporaryDirectory() as directory:
        founder = Cluster(1, directory=Path(directory), store="memory", at_once=True, level="info", program=program)
        try:
            founder.await_ready()
            return founder.nodes[0].metric(LEVEL)
        finally:
            founder.kill()


def levels(cluster: Cluster) -> set[int]:
    found = set()
    for place, node in enumerate(cluster.nodes):
        with cluster.inside(place):
            found.add(node.metric(LEVEL))
    return found


def await_new_level(cluster: Cluster) -> None:
    """Returns once every node is at the level of the binary under test."""
    level = level_of(binary())
    deadline = Deadline(f"every node is at protocol level {level}")
    while levels(cluster) != {level}:
        deadline.pause()


@contextlib.contextmanager
def upgraded_in_turn(cluster: Cluster, first: int, await_traffic: Callable[[], None]) -> Iterator[None]:
    """As the manual does it. `await_traffic` returns once the clients have used the cluster as it is now."""
    before = levels(cluster)
    cluster.settings["program"] = None
    for upgraded in range(3):
        assert levels(cluster) == before, f"the protocol level has changed with {upgraded} of 3 upgraded"
        place = (first + upgraded) % 3
        cluster.nodes[place].stop()
        cluster.bring_back(place)
        cluster.await_ready()
        cluster.await_copies(place, ADOPTION_SECONDS)
        await_traffic()
    await_new_level(cluster)
    if cluster.is_replicated:
        assert [len(store["copies"]) for store in cluster.stores().values()] == [3] * 3
    yield
