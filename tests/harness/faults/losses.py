# SPDX-License-Identifier: Apache-2.0
"""Faults that only replicated stores survive, and changes of `cluster.replicas`."""

import contextlib
import shutil
import subprocess
import tempfile
from pathlib import Path

from harness import Deadline
from harness.cluster import Cluster
from harness.sessions import ADOPTION_SECONDS, await_adoption


def destroy(cluster, place):
    """Kills a node and deletes its disk."""
    cluster.nodes[place].kill()
    shutil.rmtree(cluster.directory / str(place))


@contextlib.contextmanager
def killed_for_good(cluster, place):
    destroy(cluster, place)
    yield
    if cluster.store == "redis" or cluster.is_replicated:
        await_adoption(cluster, place)


def replace(cluster, place):
    """Starts an empty node of the same name, with the flags of the Helm chart."""
    cluster.cluster |= {"replace-dead": True, "bootstrap-majority": True}
    cluster.nodes[place] = cluster.spawn(place, start_seconds=ADOPTION_SECONDS)


def restart_in_turn(cluster, first=0):
    """Each node comes back as the binary under test."""
    cluster.settings["program"] = None
    for at in range(first, first + 3):
        cluster.nodes[at % 3].stop()
        cluster.bring_back(at % 3)
        cluster.await_ready()


def set_replicas(cluster, replicas):
    cluster.cluster["replicas"] = replicas
    restart_in_turn(cluster)
    deadline = Deadline(f"every store has {replicas} copies", ADOPTION_SECONDS)
    while any(max(len(store["copies"]), 1) != replicas for store in cluster.stores().values()):
        deadline.pause()
    cluster.await_copies()


@contextlib.contextmanager
def replicas_on_and_off(cluster, place):
    restart_in_turn(cluster, place)
    assert not any(store["copies"] for store in cluster.stores().values()), "an upgraded cluster has turned copies on"
    set_replicas(cluster, 3)
    yield
    set_replicas(cluster, 1)


@contextlib.contextmanager
def small_disks(parent, places, size="512m", folder="store", **settings):
    """Three nodes, of which these have their stores, or another folder, on a small tmpfs. Needs root."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent))).resolve()
        for place in places:
            (path := directory / str(place) / folder).mkdir(parents=True)
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", path], check=True)
            stack.callback(subprocess.run, ["umount", path], check=True)
        cluster = Cluster(3, directory=directory, level="info", at_once=True, **settings)
        stack.callback(cluster.kill)
        stack.push(lambda failed, *_: failed and print(*(node.log_tail(25) for node in cluster.nodes), sep="\n"))
        cluster.await_votes()
        yield cluster


def fill(directory):
    """Takes all free space of a small disk, and returns the file that has it."""
    path = directory / "filler"
    with contextlib.suppress(OSError), path.open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 20))
    return path
