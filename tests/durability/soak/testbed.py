# SPDX-License-Identifier: Apache-2.0
"""The machines of a soak. Each has its own network namespace, small disk and clock, and logs to a file. Needs root."""

import collections
import contextlib
import errno
import http.client
import math
import os
import random
import re
import shutil
import subprocess
import threading
import time
from pathlib import Path

import yaml

from harness import Deadline
from harness.backup import Operator
from harness.broker import Broker, binary
from harness.faults.clock import FAKETIME
from harness.faults.power import Power
from harness.faults.slow_disk import slow_disk
from harness.login import bearer
from harness.namespaces import Namespaces
from harness.outputs.site import merged
from harness.transport import LOOPBACK, Endpoint

MQTT_PORT, HTTP_PORT, GOSSIP_PORT = 1883, 8080, 7946
DISK_BYTES = 512 << 20
# for the cluster to get over any fault
RECOVERY_SECONDS = 120
# the longest time for which faults that overlap a full disk hold up a will
ROUND_SECONDS = 20
# after which a store without a majority refuses messages
OUTAGE_MS = 10_000
# RestartSec of configs/corqtt.service
RESTART_SECONDS = 5
# from a broker's decision to exit until the soak has seen its process end
EXIT_SECONDS = 10
LOGIN = {"username": "fleet", "password": b"secret"}
USERS = {"password-hash": 0, "users": {"fleet": {"password": "secret", "acl": {"#": 3, "$SYS/#": 1}}}}


class Node(Broker):
    """A machine, which may have no broker at the moment."""

    def __init__(self, testbed, place):
        super().__init__(Endpoint("tcp", LOOPBACK, MQTT_PORT))
        self.http = (LOOPBACK, HTTP_PORT)
        self.testbed, self.place, self.name = testbed, place, f"node{place + 1}"
        self.program = testbed.plan.previous or binary()
        self.is_member = False
        # a fault has not ended the process, so its end is a finding
        self.should_run = False
        self.started = 0.0
        # when another program last took the space that this node's broker had freed
        self.starved_at = -math.inf
        self._log_start = 0
        self.log = testbed.directory / f"{self.name}.log"
        self.home = testbed.directory / self.name
        self.disk = self.home / "disk"
        self.data = self.disk / "data"
        self.disk.mkdir(parents=True)
        self._power = Power(self.data, self.home, random.Random(f"{testbed.plan.seed} {place}"))
        # every sync waits while this file exists
        self.stall_file = self.home.resolve() / "disk-hangs"
        self._stalling = slow_disk(self.home, stall_file=self.stall_file)
        self.set_clock(0)

    def inside(self):
        return self.testbed.inside(self.place)

    def write_settings(self):
        written = self.home / "corqtt.new"
        written.write_text(yaml.safe_dump(self.testbed.settings_of(self)))
        written.rename(self.home / "corqtt.yml")

    def start(self):
        """Returns at once. A node may have to wait for others before it serves."""
        self.write_settings()
        self.data.mkdir(exist_ok=True)
        self._power.prepare()
        env = {name: value for name, value in os.environ.items() if not name.startswith("CORQTT_")}
        env |= self._stalling | self._power.env
        # in this order, because slow_disk.c makes the system call itself
        env["LD_PRELOAD"] += f" {self._stalling['LD_PRELOAD']} {FAKETIME}"
        env |= {"FAKETIME_TIMESTAMP_FILE": str(self.home / "clock"), "FAKETIME_CACHE_DURATION": "1"}
        env |= {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}
        with self.inside(), self.log.open("ab") as log:
            self.started, self._log_start = time.monotonic(), log.tell()
            command = [self.program, "--conf=corqtt.yml"]
            self.process = subprocess.Popen(command, cwd=self.home, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.is_member = self.should_run = True

    def _log_of_process(self):
        with self.log.open(errors="replace") as log:
            log.seek(self._log_start)
            return log.read()

    def has_left_its_full_disk(self):
        """Whether the process has ended as docs/internals/details/storage.md says: with 1, naming the cause, its reserve taken."""
        names_cause = "the store's disk is too full for any write: this node exits" in self._log_of_process()
        return names_cause and self.process.returncode == 1 and time.monotonic() < self.starved_at + EXIT_SECONDS

    def could_not_start_without_room(self):
        """Whether the process has ended as a start on a full disk does: before it served, with 1, and naming the cause."""
        text = self._log_of_process()
        was_filled = any(self.started <= ended for _, ended in self.testbed.full_spans)
        names_cause = text.rstrip().endswith(f"(os error {errno.ENOSPC})")
        return was_filled and self.process.returncode == 1 and names_cause and "server started" not in text

    def kill(self):
        self.should_run = False
        if self.process:
            self.process.kill()
            self.process.wait()
            # libfaketime deletes these only at a clean exit
            for name in ("faketime_shm", "sem.faketime_sem"):
                Path(f"/dev/shm/{name}_{self.process.pid}").unlink(missing_ok=True)

    def stop(self):
        """SIGTERM. Returns the exit status."""
        self.should_run = False
        self.process.terminate()
        return self.await_exit()

    def await_exit(self):
        self.testbed.until(lambda: not self.is_running, f"{self.name} exits")
        self.kill()
        return self.process.returncode

    def cut_power(self):
        self.kill()
        self._power.cut()

    def wipe(self):
        self.kill()
        shutil.rmtree(self.data)

    def set_clock(self, seconds):
        """The wall clock is so far ahead within a second."""
        (self.home / "clock.new").write_text(f"{seconds:+d}\n")
        (self.home / "clock.new").rename(self.home / "clock")

    def ask(self, path, method="GET", **query):
        """Status and JSON, or None twice if the node does not answer."""
        with self.inside(), contextlib.suppress(OSError, http.client.HTTPException):
            answer = bearer(self, self.testbed.operator.token).request(method, path, **query)
            return answer.status, answer.json
        return None, None

    def metric(self, name, **labels):
        with self.inside():
            return super().metric(name, **labels)

    def log_tail(self, count=15):
        return "".join(self.log.read_text(errors="replace").splitlines(keepends=True)[-count:])


class Testbed(contextlib.ExitStack):
    """A cluster, a spare machine, and a place for the services that the nodes connect to. A `Crowd` takes it as its cluster."""

    def __init__(self, plan, directory):
        super().__init__()
        self._log_starts = collections.deque([{}], maxlen=2)
        self.plan, self.directory = plan, directory
        self.services_place = plan.nodes + 1
        self.services_host = self.network = None
        self.nodes = []
        # functions that return further settings; they are called for each start and reload
        self.more_settings = []
        # when a disk was full, in monotonic time
        self.full_spans = []
        # ends the waits of all threads
        self.is_over = threading.Event()
        self.began = time.monotonic()
        self._is_founded = False
        self.operator = Operator(directory)
        (directory / "secret").write_text("a secret of sixteen characters or more\n")
        (directory / "users.yml").write_text(yaml.safe_dump(USERS))
        self.auth_settings = {"auth": {"way": 1, "datasource": 5, "conf-path": str(directory / "users.yml")}}

    def build(self):
        self.network = self.enter_context(contextlib.closing(Namespaces(self.services_place + 1)))
        self.services_host = self.network.host(self.services_place)
        for place in range(self.services_place):
            self.nodes.append(node := Node(self, place))
            self.callback(shutil.rmtree, node.home)
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", node.disk], check=True)
            self.callback(subprocess.run, ["umount", node.disk], check=True)
            self.callback(node.kill)
        # a feature may put a broker here that clients connect to
        self.nodes.append(Broker())

    def found(self):
        first, *others = self.nodes[: self.plan.nodes]
        first.start()
        self._is_founded = True
        for node in others:
            node.start()
        self.await_complete()

    @property
    def members(self):
        return [node for node in self.nodes[: self.services_place] if node.is_member]

    @property
    def places(self):
        return [node.place for node in self.members]

    def inside(self, place):
        return self.network.inside(place)

    def settings_of(self, node):
        plan = self.plan
        cluster = {
            "node-name": node.name,
            "raft-dir": str(node.data / "raft"),
            "raft-bootstrap": False if self._is_founded else "force",
            "bind-addr": self.network.host(node.place),
            "members": [f"{self.network.host(at)}:{GOSSIP_PORT}" for at in range(self.services_place) if at != node.place],
            "secret-file": str(self.directory / "secret"),
            "dead-node-timeout": f"{plan.dead_node_timeout}s",
            "replace-dead": True,
            "replicas": plan.replicas,
        }
        mqtt = {"tcp": f"{LOOPBACK}:{MQTT_PORT}", "ws": "off", "http": f"{LOOPBACK}:{HTTP_PORT}"}
        mqtt["limits"] = {"memory-max": "256MiB", "drain-timeout": "20s", "queued-bytes": 0}
        settings = {"shards": plan.shards, "storage-way": plan.store, "storage-path": str(node.data / "store")}
        settings |= {"cluster": cluster, "mqtt": mqtt, **self.auth_settings, **self.operator.settings}
        for more in self.more_settings:
            settings = merged(settings, more())
        return settings

    def note(self, text):
        """Adds a line to the schedule. Its clock time is for finding the place in the logs."""
        with (self.directory / "schedule.txt").open("a") as schedule:
            print(f"{time.monotonic() - self.began:8.2f}", time.strftime("%T", time.gmtime()), text, file=schedule)

    def sleep(self, seconds):
        assert not self.is_over.wait(seconds), "the soak has ended"

    def until(self, fact, what):
        deadline = Deadline(what, RECOVERY_SECONDS)
        while not fact():
            self.sleep(min(0.2, deadline.left()))

    def await_ready(self, path="/readyz"):
        """Returns once each member has answered 200."""
        for node in self.members:
            deadline = Deadline("", RECOVERY_SECONDS)
            while (answer := node.ask(path))[0] != 200:
                deadline.what = f"{node.name} answers {path} with 200, instead of {answer}"
                self.sleep(min(0.2, deadline.left()))

    def await_complete(self):
        self.await_ready("/readyz?copies=complete")

    def _logging(self):
        return [node for node in self.nodes[: self.services_place] if node.log.exists()]

    def begin_round(self, number):
        self.note(f"round {number}")
        self._log_starts.append({node: node.log.stat().st_size for node in self._logging()})

    def had_long_outage(self):
        """Whether a store has no majority of its copies, or had none for 10 s in this round or the last. It then counts as full."""
        for node in self._logging():
            with node.log.open(errors="replace") as log:
                log.seek(self._log_starts[0].get(node, 0))
                text = log.read()
            ended = re.findall(r"the store is reached again .* away_ms=(\d+)", text)
            if text.count("the store cannot be reached") > len(ended) or any(int(each) >= OUTAGE_MS for each in ended):
                return True
        return False

    def was_full(self, moment):
        return any(began <= moment <= ended for began, ended in self.full_spans)

    def may_have_dropped(self, moment):
        """Whether a full store may have dropped what the broker published of its own about an event at this moment."""
        return any(began - ROUND_SECONDS <= moment <= ended for began, ended in self.full_spans)

    def ended(self):
        """The nodes whose processes have ended without a fault."""
        return [node for node in self.members if not node.is_running and node.should_run]
