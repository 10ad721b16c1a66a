# SPDX-License-Identifier: Apache-2.0
"""A broken link in a cluster that is being upgraded from a release without relays."""

import os
from pathlib import Path

import pytest

from cluster.faults import cut_off, leader
from cluster.links import RECOVERY_SECONDS, assert_session_moves, await_relayed, client_at, ctl, relayed
from cluster.sessions import HASTY, await_adoption, namespaces, payloads_so_far, resumed, sleeper
from cluster.testbed import running
from cluster.upgrade import await_new_level, level_of
from harness import V5, Deadline, unique

pytestmark = pytest.mark.full

# The first protocol level with relayed links.
RELAYS = 9


@pytest.fixture
def previous():
    program = Path(os.environ["CORQTT_PREVIOUS_BIN"]).resolve()
    if level_of(program) >= RELAYS:
        pytest.skip("needs the binary of 0.5.0")
    return program


def upgrade(cluster, *places):
    for place in places:
        cluster.nodes[place].stop()
        cluster.nodes[place] = cluster.spawn(place, program=None)
        cluster.await_copies(place, RECOVERY_SECONDS)


def test_links_are_relayed_once_the_last_node_is_upgraded(previous, tmp_path):
    with namespaces(3) as network, running(tmp_path, network=network, program=previous) as cluster:
        last = leader(cluster)
        one, other = (last + 1) % 3, (last + 2) % 3
        upgrade(cluster, one, other)
        subscriber, publisher = client_at(cluster, other, "subscriber"), client_at(cluster, one)
        subscriber.subscribe("t", 1)
        with cut_off(cluster, one, 0, [other]):
            assert publisher.publish("t", b"waits", qos=1).reason == 0
            deadline = Deadline("why names the link", RECOVERY_SECONDS)
            named = f"error: The link from node{one + 1} to node{other + 1} is down"
            while named not in (why := ctl(cluster, one, "why", "subscriber", status=None)):
                deadline.pause()
            assert "mistyped" not in why
            assert f"node{one + 1}: the link to node{other + 1} is down" in ctl(cluster, one, "status", status=None)
            assert not relayed(cluster)
        assert subscriber.expect_message().payload == b"waits"
        cluster.await_copies(one, RECOVERY_SECONDS)
        upgrade(cluster, last)
        await_new_level(cluster)
        network.cut(one, other)
        await_relayed(cluster, (one, other))
        assert_session_moves(cluster, one, other)


def test_until_then_a_node_without_a_link_to_the_leader_is_adopted(previous, tmp_path):
    with namespaces(3) as network, running(tmp_path, network=network, cluster=dict(HASTY), program=previous) as cluster:
        upgrade(cluster, 1, 2)
        leads, topic = leader(cluster), unique("t/")
        lost, third = (leads + 1) % 3, (leads + 2) % 3
        with cluster.inside(lost):
            name = sleeper(cluster.nodes[lost], topic)
        publisher = client_at(cluster, third)
        with cut_off(cluster, lost, 0, [leads]), cluster.inside(third):
            assert publisher.publish(topic, b"during", qos=1).reason == 0
            await_adoption(cluster, lost)
            assert payloads_so_far(resumed(cluster.nodes[third], V5, name), publisher, topic, 1) == [b"during"]
