# SPDX-License-Identifier: Apache-2.0
"""Three nodes, and what an operator does to them. A thread does the waiting, so that the clients go on meanwhile."""

import contextlib
import tempfile
import time
import types
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import DEADLINE, Deadline
from harness.backup import url
from harness.cluster import DEFAULT_DRAIN_DELAY, Cluster
from harness.ctl import Ctl
from harness.http import Api
from harness.servers.balancer import Balancer
from harness.transport import LOOPBACK, Endpoint, listener
from protocol.differential.brokers import SHARDS
from protocol.differential.scenario import Checkpoint, Crash, Drain, Restart

# Seconds. It is the one timeout that is not the default: a seed has to wait for the wills that it defers.
DRAIN_TIMEOUT = 10


class Operator(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="corqtt-test-")))
        # HAProxy's endpoint, from the first drain on
        self.balancer = None
        # every process, also those that have ended
        self.processes = []
        self._drained = self._work = None

    def start(self):
        listeners = [(transport, listener(transport)) for transport in ("tcp", "proxy2")]
        settings = {"shards": SHARDS, "level": "info", "listeners": listeners, "mqtt": {"limits": {"drain-timeout": DRAIN_TIMEOUT}}}
        settings["env"] = DEFAULT_DRAIN_DELAY
        # A node whose sessions were adopted fetches its store, and then starts a second time.
        settings["start_seconds"] = DEADLINE * 6
        self._cluster = Cluster(3, directory=self.directory, store="fjall", at_once=True, **settings)
        self.callback(self._cluster.kill)
        self._thread = self.enter_context(ThreadPoolExecutor(1))
        self.nodes = self._cluster.nodes
        self.processes += self.nodes
        self._cluster.await_votes()

    @property
    def is_draining(self):
        return self._drained is not None

    def is_done(self):
        """Whether the last `begin` has run its course. Raises what went wrong in it."""
        return self._work.done() and self._work.result() is None

    def begin(self, event):
        match event:
            case Restart():
                self.nodes[event.node].terminate()
                self._work = self._thread.submit(self._restart, event.node)
            case Crash():
                self.nodes[event.node].kill()
                self._work = self._thread.submit(self._start, event.node, time.monotonic() + event.seconds)
            case Drain():
                haproxy = self._start_haproxy()
                self._drained = f"node{event.node + 1}"
                Api(self.nodes[event.node]).post(f"/api/v1/node/{self._drained}/drain")
                self._work = self._thread.submit(self._await_drain, haproxy, event.node)
            case Checkpoint():
                self._work = self._thread.submit(self._settle, event.wills)

    def _ctl(self, place, *words):
        Ctl(self.directory, url(self.nodes[place])).run(*words)

    def _restart(self, place):
        node = self.nodes[place]
        assert node.wait() == 0, f"node{place + 1} has not stopped cleanly:\n{node.log_tail()}"
        self._start(place, 0)

    def _start(self, place, when):
        time.sleep(max(when - time.monotonic(), 0))
        self._cluster.bring_back(place)
        self.processes.append(self.nodes[place])
        self._cluster.await_ready()
        self._ctl(place, "nodes", "--wait")

    def _start_haproxy(self):
        backends = [types.SimpleNamespace(host=node.host, port=node.endpoints[1].port, http=node.http) for node in self.nodes]
        haproxy = self.enter_context(contextlib.closing(Balancer(backends, self.directory)))
        # This waits until HAProxy listens.
        haproxy.connect()
        haproxy.clients.pop().close()
        self.balancer = Endpoint("tcp", LOOPBACK, haproxy.port)
        return haproxy

    def _await_drain(self, haproxy, place):
        haproxy.await_state(f"c0{place + 1}", "DOWN")
        self._ctl(place, "drain", self._drained, "--wait")

    def _settle(self, wills):
        """A will's row is in every node's table from soon after CONNECT until the will is published or given up."""
        deadline = Deadline(f"each node's table has {wills} wills")
        while (rows := {node.metric("corqtt_table_rows", table="wills") for node in self.nodes}) != {wills}:
            deadline.what = f"each node's table has {wills} wills, not {rows}"
            time.sleep(min(deadline.left(), 0.2))
        if self._drained:
            self._ctl(0, "drain", self._drained, "--undo")
            self._cluster.await_ready()
            self._drained = None
