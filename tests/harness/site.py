# SPDX-License-Identifier: Apache-2.0
"""A single broker or three nodes with the default store, behind one interface."""

import contextlib
import re
import shutil

import yaml

from .broker import SpawnedBroker
from .cluster import Cluster
from .servers.redis import store_flags
from .sessions import HASTY

STORE = "fjall"


class Nodes(Cluster):
    """`settings_of` gives the blocks of the node at a place."""

    def __init__(self, count, settings_of, **settings):
        self._settings_of = settings_of
        super().__init__(count, store=STORE, **settings)

    def spawn(self, place, name=None, **settings):
        more = dict(self._settings_of(place))
        return super().spawn(place, name, mqtt=more.pop("mqtt", {}), more=more, **settings)


class Site(contextlib.ExitStack):
    """`blocks` of the settings file and `program`, the binary, are read at each start. `process` are arguments of `SpawnedBroker`.

    Each node of a cluster has two shards. `is_hasty` shortens the cluster's timeouts.
    """

    SINGLE_SHARDS = 4
    # How long a node may take to be ready again, if not the usual deadline.
    RETURN_SECONDS = None

    def __init__(self, directory, size, blocks=None, *, is_hasty=False, program=None, **process):
        super().__init__()
        self.directory, self.size, self.blocks, self.program = directory, size, blocks or {}, program
        self.nodes, self.cluster = [], None
        self._timeouts, self._process = HASTY if is_hasty else {}, {"level": "info", **process}
        self.callback(self._end)
        with contextlib.ExitStack() as failure:
            failure.callback(self.close)
            self._found(at_once=True)
            failure.pop_all()

    def _end(self):
        self.kill()
        # pytest shows it if the test has failed
        print(*(node.log_tail(25) for node in self.nodes), sep="\n")
        # the stores of three nodes take hundreds of megabytes
        shutil.rmtree(self.directory, ignore_errors=True)
        assert not any(node.panicked for node in self.nodes)

    @property
    def places(self):
        return range(self.size)

    @property
    def living(self):
        return [node for node in self.nodes if node.is_running]

    def settings_of(self, _place):
        return self.blocks

    def store_flags(self):
        """Of the first node."""
        return [*store_flags(STORE, self.directory / "0/store"), "--node-name=node1"]

    def _found(self, at_once):
        self.directory.mkdir(parents=True, exist_ok=True)
        if self.size == 1:
            self.nodes = [self._spawn_single()]
            return
        settings = {"directory": self.directory, "at_once": at_once, "cluster": dict(self._timeouts), "program": self.program}
        self.cluster = Nodes(self.size, self.settings_of, shards=2, **settings, **self._process)
        self.nodes = self.cluster.nodes
        self.cluster.await_votes()
        self.cluster.await_ready()

    def _spawn_single(self):
        settings = {"conf": yaml.safe_dump(self.settings_of(0)), "arguments": self.store_flags(), "program": self.program}
        return SpawnedBroker(shards=self.SINGLE_SHARDS, **settings, **self._process)

    def start(self, *places):
        """Starts these nodes again, and returns when they are ready."""
        if self.cluster:
            self.cluster.settings["program"] = self.program
            self.cluster.bring_back(*places)
            self.cluster.await_ready(*places, seconds=self.RETURN_SECONDS)
        else:
            self.nodes[0] = self._spawn_single()

    def stop(self):
        for node in self.nodes:
            node.terminate()
        for node in self.nodes:
            assert node.wait() == 0, node.log_tail()

    def kill(self):
        for node in self.nodes:
            node.kill()

    def restart(self, how="kill"):
        """Ends all nodes with `stop` or `kill`, and starts them again."""
        {"stop": self.stop, "kill": self.kill}[how]()
        self.start(*self.places)


def dropped(nodes, reason):
    series = rf'^corqtt_messages_dropped_total{{.*reason="{reason}"}} (\d+)$'
    return sum(int(count) for node in nodes for count in re.findall(series, node.metrics_page(), re.MULTILINE))
