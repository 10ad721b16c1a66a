# SPDX-License-Identifier: Apache-2.0
"""No acknowledged message is lost, no QoS 2 message comes twice, and the order holds."""

import os
import signal

import pytest

from bridges.brokers import bridge, report, rule, set_bridges
from bridges.testbed import cluster_with, three_nodes
from bridges.traffic import Traffic
from cluster.sessions import admitted, await_held, payloads_so_far, resumed, sleeper
from harness import V5, unique
from harness.cluster import place_of
from harness.http import Api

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
        for node in others:
            set_bridges(node)
        assert Api(others[0]).get("/api/v1/client", id="$bridge:hub")["client"] is None


@pytest.mark.full
def test_a_bridge_that_moves_while_a_subscribers_node_is_down_loses_and_repeats_nothing(bed):
    """The messages wait in the outboxes of two nodes, between which there is no order. Without copies, nobody adopts them."""
    remote = bed.broker()
    cluster = cluster_with(bed, 5, bridge(remote.bridge_port, rule("#", "in", 2)), replicas=1)
    name = report(cluster.nodes[0])["node"]
    first = place_of(name)
    holder, witness, *_ = (place for place in range(5) if place != first)
    session, publisher = sleeper(cluster.nodes[holder], "down"), bed.client(remote)
    older, newer = [b"1", b"2", b"3"], [b"4", b"5", b"6"]

    def publish_into_outbox(place, payloads):
        for payload in payloads:
            publisher.publish("down", payload, qos=2)
        await_held(cluster.nodes[place], [f"node{holder + 1}"], len(payloads))

    cluster.nodes[holder].kill()
    publish_into_outbox(first, older)
    cluster.nodes[first].process.send_signal(signal.SIGTERM)
    assert cluster.nodes[first].wait() == 0
    moved = report(cluster.nodes[witness], lambda found: found["state"] == "connected" and found["node"] != name, 60)
    second = place_of(moved["node"])
    publish_into_outbox(second, newer)

    cluster.bring_back(holder)
    await_held(cluster.nodes[second], [])
    cluster.bring_back(first)
    await_held(cluster.nodes[first], [])
    subscriber = resumed(cluster.nodes[holder], V5, session)
    marker, _ = admitted(cluster.nodes[holder], V5, unique("c"))
    assert payloads_so_far(subscriber, marker, "down", 2) in (older + newer, newer + older)
