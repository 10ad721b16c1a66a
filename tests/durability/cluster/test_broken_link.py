# SPDX-License-Identifier: Apache-2.0
"""Two nodes lose each other and still reach the rest. A third node relays their links. All timeouts are the defaults."""

import contextlib
import time

import pytest

from durability.cluster.links import RECOVERY_SECONDS, assert_session_moves, await_relayed, client_at, drop_port, relayed
from harness import V5, Deadline, unique
from harness.cluster import is_ready, running
from harness.ctl import ctl
from harness.faults.nodes import leader, stopped
from harness.sessions import await_adoption, is_logged, namespaces, payloads_so_far, resumed, sleeper

pytestmark = pytest.mark.full

IS_RELAYED = "link to a peer is relayed"


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:

        def start(count=3, **settings):
            network = stack.enter_context(namespaces(count))
            cluster = stack.enter_context(running(tmp_path, count, network=network, **settings))
            stack.callback(lambda: print(*(node.log_tail(25) for node in cluster.nodes), sep="\n"))
            cluster.await_ready()
            return cluster

        yield start


def roles(cluster):
    """The places of the nodes, the leader's first."""
    leads = leader(cluster)
    return [leads, *(place for place in cluster.places if place != leads)]


class Traffic:
    """Numbered messages between a client of one node and a client of another, in both directions."""

    def __init__(self, cluster, *places):
        self.topics = [unique("t/") for _ in places]
        self.publishers = [client_at(cluster, place) for place in places]
        self.names = [unique("c") for _ in places]
        self.subscribers = [client_at(cluster, place, name) for place, name in zip(places[::-1], self.names, strict=True)]
        for subscriber, topic in zip(self.subscribers, self.topics, strict=True):
            subscriber.subscribe(topic, 2)
        self.sent = []

    def publish(self, count=1, padding=0):
        for _ in range(count):
            self.sent.append(b"%d" % len(self.sent) + b" " * padding)
            for publisher, topic in zip(self.publishers, self.topics, strict=True):
                assert publisher.publish(topic, self.sent[-1], qos=2).reason == 0

    def assert_arrived(self):
        """Each message has arrived once and in order, and no client was disconnected."""
        for subscriber, publisher, topic in zip(self.subscribers, self.publishers, self.topics, strict=True):
            assert payloads_so_far(subscriber, publisher, topic, 2) == self.sent
        self.sent = []


@pytest.mark.parametrize(
    "ends, is_one_way, settings",
    (
        pytest.param((1, 2), False, {}, id="followers"),
        pytest.param((1, 2), True, {}, id="one-way"),
        pytest.param((0, 1), False, {}, id="leader"),
        pytest.param((0, 1), True, {}, id="from-leader"),
        pytest.param((1, 0), True, {}, id="to-leader"),
        pytest.param((0, 1), False, {"cluster": {"replicas": 1}}, id="leader-no-copies"),
        pytest.param((1, 2), False, {"cluster": {"replicas": 1}}, id="no-copies"),
    ),
)
def test_messages_flow_and_sessions_move_while_a_link_is_broken(start, ends, is_one_way, settings):
    cluster = start(**settings)
    places = roles(cluster)
    one, other = (places[end] for end in ends)
    third = 3 - one - other
    traffic = Traffic(cluster, one, other)
    (cluster.network.lose if is_one_way else cluster.network.cut)(one, other)
    began = time.monotonic()
    traffic.publish(20)
    traffic.assert_arrived()
    assert_session_moves(cluster, one, other)
    took = time.monotonic() - began
    print(f"messages have crossed and a session has moved {took:.1f} s after the link broke")
    assert took < RECOVERY_SECONDS
    traffic.publish(10, padding=500_000)
    traffic.assert_arrived()

    await_relayed(cluster, (one, other))
    names = [f"node{place + 1}" for place in (one, other, third)]
    for place in cluster.places:
        assert "{}: the link to {} has failed, so {} relays".format(*names) in ctl(cluster, place, "status", status=1)
        why = ctl(cluster, place, "why", traffic.names[0], status=0)
        assert "The link from {} to {} has failed, so {} relays".format(*names) in why
        with cluster.inside(place):
            assert not is_ready(cluster.nodes[place], "?copies=complete"), "the relay cannot be spared"

    cluster.network.heal()
    deadline = Deadline("the links are direct again", RECOVERY_SECONDS)
    while relayed(cluster):
        traffic.publish()
        deadline.left()
    traffic.assert_arrived()
    assert "link" not in ctl(cluster, third, "status", status=None)
    cluster.await_copies(third)
    assert not is_logged(cluster, "a node is dead")


@pytest.mark.parametrize("settings", [{}, {"cluster": {"replicas": 1}}], ids=["copies", "no-copies"])
def test_a_node_whose_peer_port_is_blocked_for_the_leader_alone_keeps_its_sessions(start, settings):
    cluster = start(**settings)
    leads, lost, third = roles(cluster)
    with cluster.inside(lost):
        names = [sleeper(cluster.nodes[lost], unique("t/")) for _ in cluster.places]
    drop_port(cluster, lost, "peer-port", [leads])
    began = time.monotonic()
    for place, name in zip((lost, third, leads), names, strict=True):
        with cluster.inside(place):
            resumed(cluster.nodes[place], V5, name)
    took = time.monotonic() - began
    print(f"the sessions are resumed {took:.1f} s after the link broke")
    assert took < 30, "a node without a link to the leader is declared dead by now"
    await_relayed(cluster, (leads, lost))
    assert not is_logged(cluster, "a node is dead")


def test_a_link_that_flaps_stays_relayed(start):
    cluster = start()
    _, one, other = roles(cluster)
    traffic = Traffic(cluster, one, other)
    cluster.network.cut(one, other)
    await_relayed(cluster, (one, other))
    mark = cluster.nodes[one].log_mark()
    # up for long enough to be dialled, and down for long enough to end
    for is_up in (True, False) * 3:
        cluster.network.heal() if is_up else cluster.network.cut(one, other)
        end = time.monotonic() + (3.5 if is_up else 4)
        while time.monotonic() < end:
            traffic.publish()
            traffic.assert_arrived()
    assert cluster.nodes[one].log_mark() == mark
    assert relayed(cluster) == {(one, other), (other, one)}


def test_an_end_of_a_broken_link_restarts_and_then_fails(start):
    cluster = start()
    one, other, third = roles(cluster)
    cluster.network.cut(one, other)
    await_relayed(cluster, (one, other))
    for place in (other, one):
        cluster.nodes[place].stop()
        cluster.bring_back(place)
        await_relayed(cluster, (one, other))
        deadline = Deadline("all stores have their copies", RECOVERY_SECONDS)
        while [store["complete"] for store in cluster.stores(third).values()] != [True] * 3:
            deadline.pause()
        assert_session_moves(cluster, one, other)
    topic = unique("t/")
    with cluster.inside(other):
        name = sleeper(cluster.nodes[other], topic)
    publisher = client_at(cluster, one)
    assert publisher.publish(topic, b"queued", qos=1).reason == 0
    cluster.nodes[other].kill()
    await_adoption(cluster, other)
    with cluster.inside(one):
        assert payloads_so_far(resumed(cluster.nodes[one], V5, name), publisher, topic, 1) == [b"queued"]


def test_five_nodes_survive_two_broken_links_and_the_loss_of_a_relay(start):
    cluster = start(5)
    _, one, other, another, _ = roles(cluster)
    traffics = [Traffic(cluster, one, place) for place in (other, another)]
    for place in (other, another):
        cluster.network.cut(one, place)
    await_relayed(cluster, (one, other), (one, another))
    line = cluster.nodes[one].await_line(IS_RELAYED, f"node=node{other + 1}")
    relay = next(place for place in cluster.places if f"relay=node{place + 1}" in line)
    cluster.nodes[relay].kill()
    for traffic in traffics:
        traffic.publish(20)
        traffic.assert_arrived()
    assert_session_moves(cluster, one, other)


def test_no_link_is_relayed_because_a_node_pauses_stops_or_crashes(start):
    cluster = start()
    place = roles(cluster)[1]
    with stopped(cluster, place, 6):
        pass
    for end in ("stop", "kill"):
        cluster.await_copies(place, RECOVERY_SECONDS)
        getattr(cluster.nodes[place], end)()
        cluster.bring_back(place)
    cluster.await_copies(place, RECOVERY_SECONDS)
    assert not is_logged(cluster, IS_RELAYED)
