# SPDX-License-Identifier: Apache-2.0
"""A sink's dead letters outlive the node that has set them aside."""

import pytest

from harness.outputs.leaving import leavers
from harness.outputs.sinks import LETTERS, SinkBroker
from harness.waiting import until


@pytest.mark.full
def test_another_node_sends_the_dead_letters_of_one_that_has_left(new_table, tmp_path):
    table = new_table("value int CONSTRAINT small CHECK (value < 100)")
    with leavers(tmp_path, "roster", lambda _place: {"sinks": [table.sink({"value": "payload"})]}) as cluster:

        def holders():
            return {each["node"]: each["count"] for each in cluster.api().get(LETTERS)}

        # the first node is to stay, so the sink has to run on another
        cluster.nodes[0].stop()
        site = SinkBroker(cluster.nodes[1])
        until(lambda: site.api.get("/api/v1/bridges"), lambda sinks: any(of["state"] == "connected" for of in sinks), "it runs")
        for value in (1, 500, 2, 600, 3):
            site.publish("plant/a", str(value))
        until(lambda: [each["count"] for each in site.api.get(LETTERS)], [2].__eq__, "two dead letters")
        cluster.bring_back(0)
        cluster.await_votes()
        assert "node1" not in holders()
        cluster.leave(1, 2)
        assert holders() == {"node1": 2}
        table.server.sql(f"ALTER TABLE {table.name} DROP CONSTRAINT small")
        site = SinkBroker(cluster.nodes[0])
        site.await_connected()
        assert site.resend()["sent"] == 2
        assert sorted(row["value"] for row in table.rows()) == [1, 2, 3, 500, 600]
