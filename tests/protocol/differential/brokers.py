# SPDX-License-Identifier: Apache-2.0
"""The brokers, with nothing set but ports, folders, anonymous access and the number of shards."""

import contextlib
import os
import shutil
import subprocess
import tempfile
import threading
from pathlib import Path

from harness.broker import Broker, SpawnedBroker
from harness.cluster import Cluster
from harness.ports import free_ports
from harness.transport import LOOPBACK, Endpoint, listener

SHARDS = 2


@contextlib.contextmanager
def mosquitto():
    broker = Broker(Endpoint("tcp", LOOPBACK, *free_ports(1)))
    program = shutil.which("mosquitto", path=f"{os.environ['PATH']}:/usr/sbin")
    with tempfile.NamedTemporaryFile("w", prefix="corqtt-test-", suffix=".conf") as conf:
        print(f"listener {broker.port} {LOOPBACK}\nallow_anonymous true", file=conf, flush=True)
        with subprocess.Popen([program, "-c", conf.name], stderr=subprocess.PIPE, text=True, errors="replace") as process:
            reader = threading.Thread(target=broker.lines.extend, args=(process.stderr,))
            try:
                for line in process.stderr:
                    broker.lines.append(line)
                    if line.endswith(" running\n"):
                        break
                else:
                    raise AssertionError(f"mosquitto exited at start:\n{broker.log_tail()}")
                reader.start()
                yield broker
            finally:
                process.kill()
                if reader.ident:
                    reader.join()


class Corqtt:
    """One broker or a cluster, which starts when `nodes` is first asked for, and again after `stop`."""

    def __init__(self, count, conf=None):
        self.count, self.conf = count, conf
        self._nodes, self._stack = [], contextlib.ExitStack()

    @property
    def nodes(self):
        if not self._nodes:
            directory = Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="corqtt-test-")))
            settings = {"shards": SHARDS, "level": "info", "listeners": [("tcp", listener("tcp"))]}
            if self.count == 1:
                store = ["--storage-way=fjall", f"--storage-path={directory}"]
                self._nodes = [SpawnedBroker(conf=self.conf, arguments=store, **settings)]
            else:
                cluster = Cluster(self.count, directory=directory, store="fjall", at_once=True, **settings)
                self._nodes = cluster.nodes
                cluster.await_votes()
        return self._nodes

    def stop(self):
        nodes, self._nodes = self._nodes, []
        for node in nodes:
            node.kill()
        self._stack.close()
        for node in nodes:
            assert not node.panicked, f"the broker panicked:\n{node.log_tail()}"
