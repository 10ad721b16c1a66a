# SPDX-License-Identifier: Apache-2.0
"""Several brokers that are one cluster, on this machine."""

import contextlib
import http.client
import json
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from . import DEADLINE, V5, Deadline
from .broker import TARGET, SpawnedBroker, binary
from .ports import free_ports
from .servers.redis import store_flags
from .transport import LOOPBACK
from .wire import Wire

# what a node listens on beside its clients' listeners
PORTS = ("bind-port", "raft-port", "peer-port")
VOTERS_MAX = 5
# Most tests have no load balancer to wait for. An empty variable counts as not set.
NO_DRAIN_DELAY, DEFAULT_DRAIN_DELAY = {"CORQTT_DRAIN_DELAY": "0"}, {"CORQTT_DRAIN_DELAY": ""}
TABLES = ("routes", "clients", "wills", "retained")


class Cluster:
    """Nodes of one cluster; the first founds it, and is the seed of the others. `cluster` is what its block says beside;
    with `network` (`harness.namespaces`) each has a network of its own. `at_once`: the first does not spend seconds on
    asking for a cluster that is there already. `redis` is shared by all, for the store of that name. `more` are further
    blocks of the settings file."""

    def __init__(
        self, count, *, directory, places=None, store="redb", redis=None, cluster=None, network=None, at_once=False, **settings
    ):
        self.directory = directory
        self.store = store
        self.redis = redis
        self.cluster = cluster or {}
        self.network = network
        self.at_once = at_once
        if network:
            secret = directory / "secret"
            secret.write_text("a secret of sixteen characters or more\n")
            self.cluster["secret-file"] = str(secret)
        self.settings = settings
        # a place more than nodes, for who is not to be one
        ports = free_ports((places or count + 1) * len(PORTS))
        self.ports = [dict(zip(PORTS, ports[at:])) for at in range(0, len(ports), len(PORTS))]
        self.nodes = []
        try:
            for place in range(count):
                self.nodes.append(self.spawn(place))
        except BaseException:
            self.kill()
            raise

    @property
    def places(self):
        return range(len(self.nodes))

    def host(self, place):
        return self.network.host(place) if self.network else LOOPBACK

    def inside(self, place):
        """Where clients reach a node."""
        return self.network.inside(place) if self.network else contextlib.nullcontext()

    def spawn(self, place, name=None, **settings):
        """Starts a node, on what it left in its directory; with another name, the directory is still of its place."""
        directory = self.directory / str(place)
        seeds = [f"{self.host(at)}:{ports['bind-port']}" for at, ports in enumerate(self.ports)]
        cluster = {
            "node-name": name or f"node{place + 1}",
            "raft-dir": str(directory / "raft"),
            "raft-bootstrap": "force" if self.at_once and not self.nodes else place == 0,
            # each node is up before the next one starts
            "bootstrap-majority": False,
            "bind-addr": self.host(place),
            "members": [seed for at, seed in enumerate(seeds) if at != place],
            **self.ports[place],
            **self.cluster,
        }
        store = store_flags(self.store, directory / "store", self.redis, cluster["node-name"])
        settings = {**self.settings, **settings}
        mqtt = {"options": {"sys-topic-resend-interval": 1}, **settings.pop("mqtt", {})}
        conf = yaml.safe_dump({"cluster": cluster, "mqtt": mqtt, **settings.pop("more", {})})
        # a release may not know the variable
        if settings.get("program") in (None, binary()):
            settings["env"] = NO_DRAIN_DELAY | (settings.get("env") or {})
        if self.network:
            settings["prefix"] = (*self.network.prefix(place), *settings.get("prefix", ()))
        return SpawnedBroker(conf=conf, arguments=store, **settings)

    def bring_back(self, *places):
        """Starts these nodes again, all at once: none is up before it has found a majority."""

        def start(place):
            self.nodes[place] = self.spawn(place)

        with ThreadPoolExecutor(len(places)) as pool:
            list(pool.map(start, places))

    def await_ready(self, *places, seconds=None):
        """Returns once each of these nodes, or of all, has had a lease."""
        for place in places or range(len(self.nodes)):
            deadline = Deadline(f"node{place + 1} is ready", seconds)
            with self.inside(place):
                while not is_ready(self.nodes[place]):
                    deadline.pause()

    def await_votes(self):
        """Returns once all nodes vote, or five of more, and hold their copies: before that the end of one may end a majority."""
        deadline = Deadline("all nodes vote")

        def has_votes(node):
            roles = [each["raft"] for each in get(node, "/cluster/ms")[1]]
            return len(roles) - roles.count("learner") >= min(len(roles), VOTERS_MAX)

        for place, node in enumerate(self.nodes):
            with self.inside(place):
                while not has_votes(node):
                    deadline.pause()
        self.await_copies(seconds=DEADLINE * 3)

    @property
    def is_replicated(self):
        return self.store in ("redb", "fjall") and self.cluster.get("replicas") != 1

    def stores(self, place=0):
        """What a node says of each store and its copies, by the name of the store's node."""
        with self.inside(place):
            return {store["node"]: store for store in get(self.nodes[place], "/api/v1/cluster/stores")[1]}

    def await_copies(self, place=0, seconds=None):
        """Returns once this node finds the copies of all stores complete."""
        deadline = Deadline("all stores have their copies", seconds)
        with self.inside(place):
            while not is_ready(self.nodes[place], "?copies=complete"):
                deadline.pause()

    def stop(self):
        for node in self.nodes:
            node.stop()

    def kill(self):
        for node in self.nodes:
            node.kill()


def place_of(name):
    """The place of the node to which `Cluster.spawn` gives this name by default."""
    return int(name.removeprefix("node")) - 1


def is_ready(node, query=""):
    try:
        return get(node, f"/readyz{query}")[0] == 200
    except ConnectionError:
        # one that begins anew does not listen for a moment
        assert node.process.poll() is None, f"a node has ended:\n{node.log_tail()}"
        return False


def get(node, path, *, method="GET", headers=None):
    """Status and JSON of a node's HTTP interface."""
    link = http.client.HTTPConnection(*node.http, timeout=DEADLINE)
    link.request(method, path, headers=headers or {})
    answer = link.getresponse()
    body = answer.read()
    link.close()
    return answer.status, json.loads(body)


def order(node, what, **settings):
    return get(node, f"/api/v1/node/{what}", method="POST", **settings)


def client(node):
    wire = Wire(node, V5)
    wire.connect(keep_alive=0)
    return wire


@contextlib.contextmanager
def running(parent=TARGET, count=3, **settings):
    """A cluster on the disk of this tree, or below `parent`; if something is amiss, its logs say more."""
    with tempfile.TemporaryDirectory(prefix="corqtt-cluster-", dir=parent) as directory:
        cluster = Cluster(count, directory=Path(directory).resolve(), level="info", at_once=True, **settings)
        try:
            cluster.await_votes()
            yield cluster
        except BaseException:
            for node in cluster.nodes:
                print(node.log_tail(25), file=sys.stderr)
            raise
        finally:
            cluster.kill()


def await_equal_tables(cluster):
    def digests(place):
        with cluster.inside(place):
            return [cluster.nodes[place].metric("corqtt_table_digest", table=table) for table in TABLES]

    deadline = Deadline("equal tables", 60)
    while any(digests(place) != digests(0) for place in range(1, len(cluster.nodes))):
        deadline.left()
