# SPDX-License-Identifier: Apache-2.0
"""No acknowledged message is lost, no QoS 2 message comes twice, and the order holds."""

import os
import signal

import pytest

from harness import V5, Deadline
from harness.bridges.brokers import bridge, report, rule, set_bridges
from harness.bridges.testbed import cluster_with, three_nodes
from harness.bridges.traffic import Traffic
from harness.cluster import place_of
from harness.http import Api
from harness.sessions import await_held, resumed, sleeper

BOTH = rule("#", "both", 2)
PAUSES = pytest.param(signal.SIGSTOP, marks=pytest.mark.full)
ROUNDS = int(os.environ.get("CORQTT_TEST_ROUNDS", "1"))


@pytest.mark.parametrize("transport", ["tcp", *(pytest.param(each, marks=pytest.mark.full) for each in ("mtls", "ws"))])
def test_the_link_is_cut_the_remote_restarts_and_the_site_is_killed(bed, kind, version, transport):
    remote = bed.broker(kind, transport)
    link = bed.link(remote, round_trip=0.004)
    site = bed.site(bridge(link.port, BOTH, version=version, transport=transport))
    with Traffic((site, remote, "up"), (remote, site, "down")) as traffic:
        for steps in ROUNDS * ([link.cut], [remote.stop, remote.start], [site.kill, site.start]):
            for step in steps:
                step()
            traffic.await_progress()
        traffic.verify()


def test_a_silent_link_is_given_up(bed):
    remote = bed.broker("corqtt", "wss")
    link = bed.link(remote)
    site = bed.site(bridge(link.port, BOTH, transport="wss", keepalive="2s"), shards=32, arguments=["--runtime=epoll"])
    with Traffic((site, remote, "up"), (remote, site, "down")) as traffic:
        link.silence()
        traffic.await_progress()
        traffic.verify()
    assert report(site)["connects"] >= 2


def test_a_fallback_serves_until_the_first_address_is_back(bed):
    remote = bed.broker()
    links = [bed.link(remote, round_trip=0.004) for _ in range(2)]
    addresses = [bridge(link.port)["address"] for link in links]
    site = bed.site(bridge(0, BOTH, address=addresses))
    with Traffic((site, remote, "up"), (remote, site, "down")) as traffic:
        links[0].cut(stays_down=True)
        report(site, lambda found: found["address"] == addresses[1])
        links[0].is_up = True
        report(site, lambda found: found["address"] == addresses[0])
        traffic.await_progress()
        traffic.verify()


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGTERM, PAUSES], ids=["dies", "stops", "pauses"])
def test_one_of_three_nodes_runs_the_bridge_and_another_goes_on(bed, fault):
    remote = bed.broker("mosquitto")
    name, running, others = three_nodes(
        bed, bridge(remote.bridge_port, BOTH, version=V5), **{"lease": "2s", "dead-node-timeout": "6s"}
    )
    assert [node.metric("corqtt_mqtt_bridge_active") for node in (running, *others)] == [1, 0, 0]
    with Traffic(*((node, remote, f"from{at}") for at, node in enumerate((running, *others)))) as traffic:
        traffic.verify(qos1_repeats=False)
    with Traffic((others[0], remote, "up"), (remote, others[1], "down")) as traffic:
        running.process.send_signal(fault)
        report(others[0], lambda found: found["state"] == "connected" and found["node"] != name, 60)
        if fault == signal.SIGSTOP:
            running.process.send_signal(signal.SIGCONT)
            running.await_lines(lambda _: running.starts == 2, "the node rejoins", 60)
        traffic.await_progress()
        traffic.verify()
    if fault == signal.SIGTERM:
        assert running.wait() == 0
        assert not [line for node in others for line in node.lines if "a bridge waits" in line]
        for node in others:
            set_bridges(node)
        # the node that runs the bridge first has to learn that the other one has removed it too
        deadline = Deadline("the bridge's session ends")
        while Api(others[0]).get("/api/v1/client", id="$bridge:hub")["client"] is not None:
            deadline.pause()


class Move:
    """A bridge has moved while a subscriber's node was down. Its old node has stopped, with `OLDER` in an outbox, and the remote
    has `NEWER`. Without copies, nobody adopts either node."""

    OLDER, NEWER = (b"1", b"2", b"3"), (b"4", b"5", b"6")

    def __init__(self, bed, holder_timeout):
        remote = bed.broker()
        block = bridge(remote.bridge_port, rule("#", "in", 2))
        cluster = self.cluster = cluster_with(bed, 5, block, replicas=1, **{"holder-timeout": holder_timeout})
        self.old = place_of(report(cluster.nodes[0])["node"])
        self.holder, witness, *_ = (place for place in cluster.places if place != self.old)
        self.session, self.publisher = sleeper(cluster.nodes[self.holder], "down"), bed.client(remote)

        cluster.nodes[self.holder].kill()
        self.publish(self.OLDER)
        await_held(cluster.nodes[self.old], [f"node{self.holder + 1}"], len(self.OLDER))
        cluster.nodes[self.old].terminate()
        assert cluster.nodes[self.old].wait() == 0
        # a bridge that nobody runs yet is reported with the name of any node
        moved = report(cluster.nodes[witness], lambda found: found["state"] != "standby", 60)
        self.new = cluster.nodes[place_of(moved["node"])]
        self.publish(self.NEWER)

    def publish(self, payloads):
        for payload in payloads:
            self.publisher.publish("down", payload, qos=2)

    def payloads_after_return(self):
        """The old node returns last, so that the new one has its chance to overtake."""
        self.cluster.bring_back(self.holder)
        await_held(self.new, [])
        self.cluster.bring_back(self.old)
        await_held(self.cluster.nodes[self.old], [])
        subscriber = resumed(self.cluster.nodes[self.holder], V5, self.session)
        self.publish([b"end"])
        return tuple(iter(lambda: subscriber.expect_message().payload, b"end"))


def test_a_bridge_that_moves_does_not_overtake_its_messages_in_an_outbox(bed):
    assert Move(bed, "300s").payloads_after_return() == Move.OLDER + Move.NEWER


@pytest.mark.full
def test_a_bridge_that_moves_goes_on_without_nodes_that_are_down_and_loses_nothing(bed):
    move = Move(bed, "8s")
    await_held(move.new, [f"node{move.holder + 1}"], len(Move.NEWER))
    assert move.payloads_after_return() == Move.NEWER + Move.OLDER


@pytest.mark.full
def test_a_bridge_whose_node_restarts_waits_for_holder_timeout_at_most(bed):
    """The absent node has copies, so it is never recorded as down, and it is not adopted in time. It also slows each
    hand-over, during which the two other nodes must not take the bridge from each other."""
    remote = bed.broker()
    timeouts = {"dead-node-timeout": "300s", "holder-timeout": "4s"}
    cluster = cluster_with(bed, 3, bridge(remote.bridge_port, rule("#", "in", 2)), **timeouts)
    cluster.await_copies()
    place = place_of(report(cluster.nodes[0])["node"])
    cluster.nodes[place - 1].kill()
    cluster.nodes[place].kill()
    cluster.bring_back(place)
    running = cluster.nodes[place_of(report(cluster.nodes[place], seconds=60)["node"])]
    running.await_lines(lambda lines: any("has waited for holder-timeout" in line for line in lines), "the warning")
