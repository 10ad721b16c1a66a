# SPDX-License-Identifier: Apache-2.0
"""A request keeps its precondition when a node of this build passes it on to a leader of the release."""

from harness.auth.plant import settings
from harness.cluster import running
from harness.login import bearer
from harness.preconditions import BANS, CHANGE, CREATE, TENANTS


def test_creating_replaces_nothing_beside_nodes_of_the_release(previous, tmp_path):
    blocks, token = settings(tmp_path)
    with running(tmp_path, store="fjall", program=previous, more=blocks) as cluster:
        cluster.nodes[0].stop()
        cluster.nodes[0] = cluster.spawn(0, program=None)
        cluster.await_ready()
        api = bearer(cluster.nodes[0], token)
        for request in (("PUT", f"{TENANTS}/acme", {}), ("POST", BANS, {"kind": "username", "value": "ann"})):
            statuses = [api.request(*request, header).status for header in (CHANGE, CREATE, CREATE, CHANGE)]
            assert statuses == [412, 200, 412, 200]
