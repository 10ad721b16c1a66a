# SPDX-License-Identifier: Apache-2.0
"""A single broker with four shards, or three nodes with two each, behind one interface."""

import contextlib
import re
import shutil

import yaml

from cluster.sessions import HASTY
from harness.broker import SpawnedBroker
from harness.cluster import Cluster
from harness.redis import store_flags

STORE = "fjall"


class Site:
    """`settings` are blocks of the settings file, and `process` are arguments of `SpawnedBroker`."""

    def __init__(self, directory, count, settings=None, *, is_hasty=False, **process):
        self.directory, self.settings, self._process = directory, settings or {}, {"level": "info", **process}
        self.cluster = None
        directory.mkdir(exist_ok=True)
        if count == 1:
            self.nodes = [self._spawn()]
            return
        more = dict(self.settings)
        blocks = {"mqtt": more.pop("mqtt", {}), "more": more, "cluster": dict(HASTY) if is_hasty else {}}
        self.cluster = Cluster(count, directory=directory, store=STORE, at_once=True, shards=2, **blocks, **self._process)
        self.nodes = self.cluster.nodes
        with contextlib.ExitStack() as failure:
            failure.callback(self.close)
            self.cluster.await_votes()
            self.cluster.await_ready()
            failure.pop_all()

    def _spawn(self):
        flags = store_flags(STORE, self.directory / "store")
        return SpawnedBroker(conf=yaml.safe_dump(self.settings), arguments=flags, shards=4, **self._process)

    def restart(self, how):
        """Ends all nodes with `stop` or `kill`, and starts them again."""
        for node in self.nodes:
            node.terminate() if how == "stop" else node.kill()
        for node in self.nodes if how == "stop" else ():
            assert node.wait() == 0, node.log_tail()
        if self.cluster:
            self.cluster.bring_back(*self.cluster.places)
            self.cluster.await_ready()
        else:
            self.nodes[0] = self._spawn()

    def close(self):
        for node in self.nodes:
            node.kill()
        # the stores of three nodes take hundreds of megabytes
        shutil.rmtree(self.directory, ignore_errors=True)
        # pytest shows it if the test has failed
        print(*(node.log_tail(25) for node in self.nodes), sep="\n")
        assert not any(node.panicked for node in self.nodes)


def dropped(nodes, reason):
    series = rf'^corqtt_messages_dropped_total{{.*reason="{reason}"}} (\d+)$'
    return sum(int(count) for node in nodes for count in re.findall(series, node.metrics_page(), re.MULTILINE))
