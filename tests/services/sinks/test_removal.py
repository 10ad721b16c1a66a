# SPDX-License-Identifier: Apache-2.0
"""A sink that the settings no longer have takes nothing more, and keeps its queue."""

import pytest

from harness import V5, wire
from harness.backup import operator
from harness.cluster import running
from harness.outputs.sinks import SinkBroker, flood
from harness.ports import free_ports
from harness.servers.redis import store_flags
from harness.waiting import until

SOURCES, COUNT = {"value": "payload"}, 1000


@pytest.fixture
def table(new_table):
    return new_table("value int")


def away(table):
    return table.sink(SOURCES, port=free_ports(1)[0])


def renamed(table):
    return table.sink(SOURCES, topics=["other"]) | {"name": "other"}


def fill(site):
    until(site.report, lambda report: report["state"] == "disconnected", "the sink collects", 60)
    flood(site.broker, [b"%d" % number for number in range(COUNT)])


def verify(site, table):
    site.drain()
    assert sorted(row["value"] for row in table.rows()) == list(range(COUNT))

    def answer():
        return site.api.request("GET", "/api/v1/client", id="$bridge:$sink-other")

    until(answer, lambda found: found.status == 200 and found.json["client"] is None, "the session without a queue ends", 60)


@pytest.mark.parametrize("restarts", [False, True], ids=["reload", "restart"])
def test_a_renamed_sink_writes_its_queue_when_it_returns(start, table, tmp_path, restarts):
    def change(site, sink):
        if not restarts:
            site.reload(sink)
            return site
        site.broker.stop()
        return start(sink, arguments=flags)

    flags = store_flags("fjall", tmp_path / "store")
    site = start(away(table), arguments=flags)
    fill(site)
    site = change(site, renamed(table))
    site.broker.await_line("not in the settings", "$bridge:$sink-readings")
    assert site.publish("plant/a", "-1").reason == 0x10
    verify(change(site, table.sink(SOURCES)), table)


@pytest.mark.full
def test_a_sink_that_three_nodes_rename_writes_its_queue_when_it_returns(table, tmp_path):
    with running(tmp_path, store="fjall", more={"sinks": [away(table)], **operator().settings}) as cluster:
        sites = [SinkBroker(node) for node in cluster.nodes]
        fill(sites[0])
        for site in sites:
            site.reload(renamed(table))
        until(lambda: sites[0].report("other"), lambda report: report["state"] == "connected", "the other sink runs", 60)
        for site in sites:
            site.publish("plant/a", "-1")
        for site in sites:
            site.reload(table.sink(SOURCES))
        verify(sites[0], table)


@pytest.mark.full
def test_a_will_on_any_of_three_nodes_is_written(table, tmp_path):
    with running(tmp_path, store="fjall", more={"sinks": [table.sink(SOURCES)], **operator().settings}) as cluster:
        SinkBroker(cluster.nodes[0]).await_connected()
        for at, node in enumerate(cluster.nodes):
            wire.opened(node, V5, f"mortal-{at}", will=wire.will_of(V5, "plant/will", b"%d" % at))[0].reset()
        until(lambda: sorted(row["value"] for row in table.rows()), [0, 1, 2].__eq__, "each will is a row")
