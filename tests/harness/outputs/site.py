# SPDX-License-Identifier: Apache-2.0
"""A single broker or three nodes with outputs, what can befall them, and a ledger of what they have acknowledged."""

import collections
import contextlib
import functools
import os
import shutil

import yaml

from harness import V5, Deadline
from harness.backup import corqtt, operator, url
from harness.cluster import place_of
from harness.ctl import Ctl
from harness.login import bearer
from harness.outputs.kinds import ROOT
from harness.sessions import ADOPTION_SECONDS, admitted, await_adoption
from harness.site import Site
from harness.tenants import QUOTA_EXCEEDED, door, listeners
from harness.wire import PUBACK, publish, will_of

OUTPUTS = "/api/v1/outputs"
ACCEPTED = (0, 0x10)
WINDOW, SIZE = 20, 2000


def payload_of(key, size=SIZE):
    return " ".join([*map(str, key), os.urandom(size // 2).hex()]).encode()


class OutputSite(Site):
    """`outputs` are read at each start. A `Crowd` takes the site as its cluster."""

    SINGLE_SHARDS, RETURN_SECONDS = 2, ADOPTION_SECONDS

    def __init__(self, directory, size, *outputs, blocks=None, program=None):
        self.outputs = list(outputs)
        # the keys of the QoS 1 messages
        self.acknowledged, self.refused = [], []
        self._numbers, self._clients = collections.Counter(), {}
        super().__init__(directory, size, blocks, program=program, listeners=listeners())
        self.callback(self._close_clients)
        with contextlib.ExitStack() as failure:
            failure.callback(self.close)
            for output in outputs:
                output.await_collecting(self)
            failure.pop_all()

    def _close_clients(self):
        for each in self._clients.values():
            each.close()

    # Nodes

    def inside(self, _place):
        return contextlib.nullcontext()

    def settings_of(self, place):
        (directory := self.directory / str(place)).mkdir(parents=True, exist_ok=True)
        return functools.reduce(merged, (each.settings(directory) for each in self.outputs), operator().settings | self.blocks)

    def reload(self):
        for place, node in enumerate(self.nodes):
            old, new, mark = yaml.safe_load(node.conf.read_text()), self.settings_of(place), node.log_mark()
            node.conf.write_text(yaml.safe_dump(old | {"events": new.get("events", {})}))
            node.reload()
            node.await_line("limits and log level", since=mark)

    def lose(self, place):
        """A node of three ends with its disk. Returns once another has its sessions."""
        self.cluster.await_copies(place, ADOPTION_SECONDS)
        self.nodes[place].kill()
        shutil.rmtree(self.directory / str(place))
        await_adoption(self.cluster, place)

    def restore_elsewhere(self):
        """Takes a backup, loses all nodes with their disks, and restores the backup as a new site of the same size."""
        with operator().download(self.living[0]) as response:
            backup = response.read()
        self.kill()
        shutil.rmtree(self.directory)
        self.directory = self.directory.with_name(f"{self.directory.name}-restored")
        founder = [f"--raft-dir={self.directory / '0/raft'}", "--raft-bootstrap"] if self.cluster else []
        corqtt("restore", "-", *self.store_flags(), *founder, stdin=backup)
        self._found(at_once=False)

    # Operators

    def until(self, fact, what):
        deadline = Deadline(what, ADOPTION_SECONDS)
        while not (found := fact()):
            deadline.pause()
        return found

    # The node whose API the tests use, if not the first living one.
    asked = None

    def api(self):
        return bearer(self.asked or self.living[0], operator().token)

    def ctl(self):
        return Ctl(self.directory, url(self.living[0]), "--token-file", operator().token_file)

    def says(self, words):
        """The line of `status` with these words, or None."""
        return next((line for line in self.ctl().run("status", status=None).stdout.splitlines() if words in line), None)

    def queues(self, output):
        """What each node says of the output."""
        return [of for of in self.api().get(OUTPUTS) if of["name"] == output.name]

    def total(self, output, field):
        return sum(of[field] for of in self.queues(output))

    def holder(self, output):
        """The place of the node that has the most of the output's queue."""
        self.until(lambda: self.total(output, "count"), f"{output.name} has a queue")
        return place_of(max(self.queues(output), key=lambda of: of["count"])["node"] or "node1")

    # Publishers

    def client(self, place=0, name=None, tenant=None):
        """A connection that stays while its node runs. Without `name`, each node has a client of its own."""
        key = (self.nodes[place], name or f"pub{place + 1}", tenant)
        if key not in self._clients:
            self._clients[key] = admitted(door(key[0], tenant), V5, key[1], clean=True, block=None)[0]
        return self._clients[key]

    def next_key(self, name, qos):
        self._numbers[name, qos] += 1
        return name, qos, self._numbers[name, qos]

    def offer(self, count=1, place=0, *, name=None, tenant=None, qos=1, size=SIZE, root=ROOT):
        """Publishes numbered messages, and returns the keys of those that were not refused. The ledger has those below `ROOT`."""
        name = name or tenant or f"pub{place + 1}"
        client, taken = self.client(place, name, tenant), []
        for first in range(0, count, WINDOW):
            keys = [self.next_key(name, qos) for _ in range(min(WINDOW, count - first))]
            topic, numbered = f"{root}/{name}/{qos}", enumerate(keys, 1)
            client.send(*(publish(V5, topic, payload_of(key, size), qos=qos, pid=pid if qos else None) for pid, key in numbered))
            if not qos:
                client.expect_alive()
                taken += keys
            for key in keys * qos:
                reason = client.expect(PUBACK).reason
                assert reason in (*ACCEPTED, QUOTA_EXCEEDED), f"{key} got {reason:#x}"
                (taken if reason in ACCEPTED else self.refused).append(key)
        if qos and root == ROOT:
            self.acknowledged += taken
        return taken

    def publish(self, count=1, place=0, **options):
        """As `offer`, and none may be refused."""
        taken = self.offer(count, place, **options)
        assert len(taken) == count, f"{count - len(taken)} of {count} messages were refused"
        return taken

    def publish_everywhere(self, count, **options):
        for place, node in enumerate(self.nodes):
            if node.is_running:
                self.publish(count, place, **options)

    def fill(self, place=0, **options):
        """Publishes until this node refuses."""
        self.until(lambda: not self.offer(4, place, **options), f"node{place + 1} refuses")

    def leave_will(self, place, qos=1):
        """A client of this node dies. Returns the key of its will."""
        key = self.next_key(f"mortal{place + 1}", qos)
        will = will_of(V5, f"{ROOT}/{key[0]}/{qos}", payload_of(key))
        admitted(self.nodes[place], V5, key[0], clean=True, block=None, will=will, will_qos=qos)[0].reset()
        self.acknowledged.append(key)
        return key


def merged(one, other):
    """Two blocks of settings as one. Lists are joined."""
    if isinstance(one, dict):
        return one | {key: merged(one[key], value) if key in one else value for key, value in other.items()}
    return one + other if isinstance(one, list) else other
