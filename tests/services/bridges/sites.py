# SPDX-License-Identifier: Apache-2.0
"""A site with bridges, and what its API says of them."""

import pytest

from harness import unique
from harness.bridges.brokers import report, set_bridges
from harness.cluster import place_of
from harness.http import Api
from harness.site import Site
from harness.waiting import await_fact

SIZES = [1, pytest.param(3, marks=pytest.mark.full)]


class BridgeSite(Site):
    SINGLE_SHARDS = 2

    def __init__(self, bed, size, *bridges):
        super().__init__(bed.directory / unique(), size, {"mqtt": {"bridges": list(bridges)}})
        bed.enter_context(self)
        if not self.cluster:
            self.callback(self.stop)

    def report(self, fact=lambda found: found["state"] == "connected"):
        return report(self.nodes[0], fact, 60)

    def await_down(self):
        return self.report(lambda found: found["state"] == "disconnected")

    def other_node(self):
        """In a cluster, one that does not run the bridge."""
        if not self.cluster:
            return self.nodes[0]
        return self.nodes[place_of(self.report(lambda found: found["state"] != "standby")["node"]) - 1]

    def reload_with(self, *bridges):
        for node in self.nodes:
            set_bridges(node, *bridges)

    def restart_with(self, *bridges):
        self.blocks["mqtt"]["bridges"] = list(bridges)
        if self.cluster:
            self.cluster.await_copies()
        self.restart("kill" if self.cluster else "stop")

    def session(self, name="hub"):
        def ask():
            answer = Api(self.nodes[0]).request("GET", "/api/v1/client", id=f"$bridge:{name}")
            return answer.status == 200 and answer.json

        return await_fact(ask, "the session's node answers")["client"]

    def await_retired(self, name="hub"):
        """The session of a removed bridge, once it has no subscription of a rule."""

        def retired():
            session = self.session(name)
            return session and all(each.startswith("$SYS/bridge/") for each in session["topic_filters"]) and session

        return await_fact(retired, "the session takes nothing more", 60)
