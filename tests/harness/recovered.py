# SPDX-License-Identifier: Apache-2.0
"""A cluster that loses its majority, and `corqtt cluster recover` on a node that is left."""

import shutil
import subprocess
from pathlib import Path

from . import LARGE_DEADLINE, V5, unique
from .broker import binary
from .cluster import Cluster
from .servers.redis import store_flags
from .sessions import admitted, leave
from .waiting import await_fact


class Survivor:
    """The node at `place` of a running cluster."""

    def __init__(self, cluster: Cluster, place: int = 0) -> None:
        self.cluster, self.place = cluster, place
        self.store = cluster.directory / str(place) / "store"
        self.conf = shutil.copy(cluster.nodes[place].conf, cluster.directory / f"survivor{place}.yml")

    def copy_of(self, place: int) -> Path | None:
        return next(self.store.glob(f"replicas/*-node{place + 1}"), None)

    def await_copies(self, *places: int) -> None:
        """Returns once its copies have all that these nodes have committed. A commit needs only one of two followers."""
        for place in places:
            marker = unique("marker")
            leave(admitted(self.cluster.nodes[place], V5, marker)[0])
            log = self.copy_of(place) / "log"
            await_fact(lambda log=log, marker=marker: files_with(log, marker), f"the copy of node{place + 1} is current")

    def command(self, *flags: str) -> list[str]:
        store = store_flags(self.cluster.store, self.store, self.cluster.redis, f"node{self.place + 1}")
        return [binary(), "cluster", "recover", f"--conf={self.conf}", *store, *flags]

    def recover(self, *flags: str, status: int = 0) -> str:
        """All that the command says."""
        done = subprocess.run(self.command(*flags), capture_output=True, text=True, timeout=LARGE_DEADLINE * 2, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def start(self):
        self.cluster.bring_back(self.place)
        self.cluster.await_ready(self.place)
        return self.cluster.nodes[self.place]

    def outlive_the_others(self):
        """Kills all nodes once the copies are current, and returns this one as a new cluster."""
        self.await_copies(*(place for place in self.cluster.places if place != self.place))
        self.cluster.kill()
        self.recover("--confirm")
        return self.start()


def files_with(path: Path, text: str) -> list[Path]:
    """The files at or below `path` that have the text."""
    found = []
    for file in (path, *path.rglob("*")):
        try:
            found += [file] if text.encode() in file.read_bytes() else []
        except FileNotFoundError, IsADirectoryError:
            # a running node deletes files
            continue
    return found
