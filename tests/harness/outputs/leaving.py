# SPDX-License-Identifier: Apache-2.0
"""A cluster with outputs, and the ways in which a node leaves it."""

import contextlib
import signal

from harness.backup import operator, url
from harness.cluster import Cluster
from harness.ctl import Ctl
from harness.login import bearer
from harness.outputs.kafka_bridge import publish_numbered
from harness.outputs.presence import until
from harness.wire import opened

WAYS = ("roster", "flag", "ctl")
LOST = "corqtt_cluster_backlog_lost_messages"
NO_SUBSCRIBERS = 0x10


class Leavers(Cluster):
    """`blocks(place)` gives a node's settings. `way` is one of `WAYS`; with "flag", the nodes from the second on have it."""

    def __init__(self, directory, way, blocks, count=3, cluster=None, **settings):
        self.way, self.blocks, self.roster = way, blocks, directory / "roster"
        self.write_roster(range(count))
        keys = (cluster or {}) | ({"roster-file": str(self.roster)} if way == "roster" else {})
        # `status` would name the seed of a spare place
        super().__init__(count, places=count, directory=directory, at_once=True, level="info", shards=1, cluster=keys, **settings)

    @property
    def first_running(self):
        return next(node for node in self.nodes if node.is_running)

    @property
    def ctl(self):
        return Ctl(self.directory, url(self.first_running), "--token-file", operator().token_file)

    def spawn(self, place, name=None, **settings):
        more = self.blocks(place) | operator().settings
        more["events"] = {"path": str(self.directory / str(place) / "events"), **more.get("events", {})}
        if self.way == "flag" and place > 0:
            more["leave"] = "leave"
        return super().spawn(place, name, more=more, **settings)

    def write_roster(self, places):
        draft = self.roster.with_suffix(".new")
        draft.write_text("".join(f"node{place + 1}\n" for place in places))
        draft.rename(self.roster)

    def api(self, place=None):
        return bearer(self.first_running if place is None else self.nodes[place], operator().token)

    def members(self):
        return {member["name"]: member["state"] for member in self.api().get("/api/v1/cluster/nodes")}

    def queues(self, output):
        """The output's row of each node on which something waits for it."""
        return [row for row in self.ctl.json("outputs") if row["name"] == output and row["count"]]

    def publish(self, place, client_id, count, size=16, topic="t"):
        with contextlib.closing(opened(self.nodes[place], client_id=client_id, keep_alive=0)[0]) as client:
            assert set(publish_numbered(client, topic, range(count), size)) <= {0, NO_SUBSCRIBERS}

    def begin_to_leave(self, *places):
        """As with Kubernetes, a node that is scaled away does not see the new roster."""
        for place in places:
            if self.way == "ctl":
                self.ctl.run("remove", f"node{place + 1}", "--yes")
            else:
                self.nodes[place].process.send_signal(signal.SIGTERM)

    def leave(self, *places):
        self.begin_to_leave(*places)
        for place in places:
            assert self.nodes[place].wait() == 0
        self.write_roster(place for place in self.places if place not in places)
        until(lambda: not {f"node{place + 1}" for place in places} & self.members().keys(), "the nodes are removed")

    def problems(self):
        return [text for node in self.ctl.json("status", status=None)["nodes"] for text in node["problems"]]

    def await_healthy(self):
        self.ctl.run("status", "--wait", "--timeout=60s")
        assert self.first_running.metric(LOST) == 0


@contextlib.contextmanager
def leavers(*arguments, **settings):
    cluster = Leavers(*arguments, **settings)
    try:
        cluster.await_votes()
        yield cluster
    finally:
        cluster.kill()
        for node in cluster.nodes:
            print(node.log_tail(20), end="\n\n")
    assert not any(node.panicked for node in cluster.nodes)
