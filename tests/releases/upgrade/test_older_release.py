# SPDX-License-Identifier: Apache-2.0
"""A cluster of a release before the latest is upgraded all at once. CORQTT_OLDER_BIN is the binary of 0.6.0."""

import pytest

from harness import V5
from harness.cluster import client, is_ready, running
from harness.releases.upgrade import LEVEL, level_of, levels
from harness.sessions import ADOPTION_SECONDS, payloads_so_far, resumed, sleeper
from harness.traffic.fleet import logs

pytestmark = pytest.mark.full

ADVICE = "stop all nodes, and then start them on the new release"
NO_SUBSCRIBERS = 0x10


def test_a_node_is_refused_with_the_advice_and_can_go_back(older, tmp_path):
    with running(tmp_path, program=older) as cluster:
        name = sleeper(cluster.nodes[2], "t")
        cluster.nodes[2].stop()
        cluster.nodes[2] = cluster.spawn(2, program=None, start_seconds=None)
        cluster.nodes[2].await_line("attached listener", "protocol=http")
        assert [logs(node, ADVICE) for node in cluster.nodes] == [True] * 3
        assert [node.metric(LEVEL) for node in cluster.nodes[:2]] == [level_of(older)] * 2
        assert not is_ready(cluster.nodes[2], "?copies=complete")
        publisher = client(cluster.nodes[0])
        assert publisher.publish("t", b"meanwhile", qos=1).reason == 0

        cluster.nodes[2].stop()
        cluster.nodes[2] = cluster.spawn(2)
        cluster.await_copies(2, ADOPTION_SECONDS)
        assert payloads_so_far(resumed(cluster.nodes[2], V5, name), publisher, "t", 1) == [b"meanwhile"]


def test_a_cluster_that_a_dead_member_holds_at_the_older_level_is_upgraded_node_by_node(older, previous, tmp_path):
    with running(tmp_path, program=older) as cluster:
        name = sleeper(cluster.nodes[0], "t")
        assert client(cluster.nodes[1]).publish("t", b"queued", qos=1).reason == 0

        def replace(place, program):
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=program)
            cluster.await_ready()

        for place in (0, 1):
            replace(place, previous)
            cluster.await_copies(place, ADOPTION_SECONDS)
        cluster.nodes.pop().stop()
        assert levels(cluster) == {level_of(older)}
        for place in (0, 1):
            replace(place, None)
            assert cluster.nodes[place].metric(LEVEL) == level_of(previous)
        assert resumed(cluster.nodes[1], V5, name).expect_message().payload == b"queued"


@pytest.mark.parametrize("count", [3, 2], ids=["all", "one-dead"])
def test_nodes_that_are_stopped_and_started_on_this_build_find_their_data(older, tmp_path, count):
    with running(tmp_path, program=older) as cluster:
        names = [sleeper(node, "t") for node in cluster.nodes[:count]]
        publisher = client(cluster.nodes[0])
        assert publisher.publish("t", b"queued", qos=1).reason == 0
        assert publisher.publish("state", b"retained", qos=1, retain=True).reason == NO_SUBSCRIBERS
        for node in cluster.nodes:
            node.terminate()
        assert [node.wait() for node in cluster.nodes] == [0] * 3

        del cluster.nodes[count:]
        cluster.settings["program"] = None
        cluster.bring_back(*cluster.places)
        cluster.await_ready()
        assert min(levels(cluster)) > level_of(older)
        for node, name in zip(cluster.nodes, names, strict=True):
            assert resumed(node, V5, name).expect_message().payload == b"queued"
            subscriber = client(node)
            subscriber.subscribe("state", 1)
            assert subscriber.expect_message().payload == b"retained"
