# SPDX-License-Identifier: Apache-2.0
"""A cluster of the latest release is upgraded to this build, one node at a time. CORQTT_PREVIOUS_BIN is the release's binary."""

import argparse
import contextlib
import os
from pathlib import Path

import pytest

from auth.databases import Postgres
from cluster import storm
from cluster.figures import running
from cluster.keeping import Plan, run
from harness import Deadline
from harness.backup import url
from harness.cluster import Cluster
from harness.ctl import Ctl
from sinks.servers import Table
from sinks.site import Site, operator, until


@pytest.fixture
def previous():
    return Path(os.environ["CORQTT_PREVIOUS_BIN"]).resolve()


@pytest.mark.parametrize("store", ("fjall", "redb", "redis"))
def test_nothing_acknowledged_is_lost(previous, store, tmp_path):
    figures, details = run(Plan("rolling-restart", margin=1.5, rate=20, store=store, previous=previous), parent=tmp_path)
    print(figures, details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


def test_rebalancing_waits_for_the_last_node_of_the_release(previous, tmp_path):
    cluster = Cluster(2, directory=tmp_path, store="fjall", at_once=True, program=previous)
    try:
        cluster.await_votes()
        for place in cluster.places:
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=None)
            ctl = Ctl(tmp_path, url(cluster.nodes[place]))
            ctl.run("nodes", "--wait")
            done = ctl.run("rebalance", "--wait", status=0 if place else 1)
            assert place or "node2 cannot take part: its release does not know" in done.stderr
    finally:
        cluster.kill()


def test_tenants_wait_for_the_last_node_of_the_release(previous, tmp_path):
    cluster = Cluster(3, directory=tmp_path, store="fjall", at_once=True, program=previous)
    try:
        cluster.await_votes()
        for place in cluster.places:
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=None)
            ctl = Ctl(tmp_path, url(cluster.nodes[place]))
            ctl.run("nodes", "--wait")
            if place < 2:
                assert "upgrade all nodes first" in ctl.run("tenants", "add", "acme", status=1).stderr
        deadline = Deadline("the protocol level rises")
        while cluster.nodes[2].metric("corqtt_cluster_protocol_level") < 7:
            deadline.pause()
        ctl.run("tenants", "add", "acme")
    finally:
        cluster.kill()


def test_sinks_wait_for_the_last_node_of_the_release(previous, tmp_path):
    with contextlib.closing(Postgres()) as server, running(tmp_path, store="fjall", program=previous) as cluster:
        table = Table(server, tmp_path, "value int")
        more = {"sinks": [table.sink({"value": "payload"})], **operator().settings}
        for place in cluster.places:
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=None, more=more)
            cluster.await_copies(place)
            if place < 2:
                Site(cluster.nodes[place]).await_problem("upgrade them")
        for number, node in enumerate(cluster.nodes):
            Site(node).await_connected()
            Site(node).publish("plant/a", str(number))
        until(lambda: sorted(row["value"] for row in table.rows()), [0, 1, 2].__eq__, "a row from each node")


def test_sessions_move_between_the_releases_and_the_level_decides_who_joins(previous):
    figures = list(storm.upgrade(argparse.Namespace(previous=previous)))
    print(*figures, sep="\n")
    assert [str(figure) for figure in figures if not figure.holds] == []
