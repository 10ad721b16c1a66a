# SPDX-License-Identifier: Apache-2.0
"""One tenant's dead letters in a cluster that is being upgraded from a release that cannot select them."""

import contextlib
import os
from pathlib import Path

import pytest

from cluster.testbed import running
from cluster.upgrade import await_new_level, level_of
from sinks.servers import Version2
from sinks.site import LETTERS, Site, operator, until
from tenants.site import TENANTS, door, listeners
from upgrade.test_broken_link import upgrade

pytestmark = pytest.mark.full

# The first protocol level at which a node selects a tenant's dead letters.
TENANT_LETTERS = 9


@pytest.fixture
def previous():
    program = Path(os.environ["CORQTT_PREVIOUS_BIN"]).resolve()
    if level_of(program) >= TENANT_LETTERS:
        pytest.skip("needs the binary of 0.5.0")
    return program


def test_a_tenant_is_selected_only_once_the_last_node_is_upgraded(previous, tmp_path):
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(contextlib.closing(Version2()))
        server.answer = lambda _: (204, None, {})
        more = {"sinks": [server.sink(tenant="*")], **operator().settings}
        cluster = stack.enter_context(running(tmp_path, program=previous, listeners=listeners(), more=more))
        site = Site(cluster.nodes[0])
        holder = site.await_connected()["node"]
        for name in TENANTS[1:]:
            site.api.put(f"/api/v1/tenants/{name}", {})
            site.publish("plant/a", "no field", to=door(site.broker, name))
        until(lambda: [row["count"] for row in site.api.get(LETTERS)], [2].__eq__, "two dead letters")
        last = int(holder.removeprefix("node")) - 1
        others = [place for place in range(3) if place != last]
        upgrade(cluster, *others)
        api, query = Site(cluster.nodes[others[0]]).api, {"source": "sink/readings", "node": holder, "tenant": "acme"}
        refused = api.request("DELETE", f"{LETTERS}/messages", **query)
        assert (refused.status, b"upgrade all nodes" in refused.body) == (409, True)
        for node in cluster.nodes:
            Site(node).api.put("/api/v1/tenants/acme", {"quotas": {"sessions": 100}})
        upgrade(cluster, last)
        await_new_level(cluster)
        for node in cluster.nodes:
            assert Site(node).api.put("/api/v1/tenants/acme", {})["quotas"]["sessions"] == 100
        (row,) = api.get(LETTERS, tenant="acme")
        assert api.delete(f"{LETTERS}/messages", **query | {"node": row["node"]}) == {"deleted": 1}
        assert [[row["count"] for row in api.get(LETTERS, tenant=name)] for name in TENANTS[1:]] == [[], [1]]
