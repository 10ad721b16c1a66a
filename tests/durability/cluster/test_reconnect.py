# SPDX-License-Identifier: Apache-2.0
"""What a client meets at another node just after its own has crashed."""

import contextlib
import time

import pytest

from harness import V5, V311
from harness.cluster import get
from harness.waiting import await_fact
from harness.wire import CONNACK, Wire, connect, opened, persistent, properties, will_of

SERVER_UNAVAILABLE = 0x88


def leader_first(cluster):
    leader = next(node for node in cluster.nodes if node.metric("corqtt_raft_leader"))
    return sorted(cluster.nodes, key=lambda node: node is not leader)


def asking(node, name, version=V5, **settings):
    wire = Wire(node, version)
    wire.send(connect(version, name, keep_alive=0, **settings))
    return wire


def await_offline(node):
    """A client that the tables show connected to a silent node would hasten that node's adoption."""
    await_fact(lambda: get(node, "/api/v1/cluster/stat/online") == (200, 0), "no client is connected")


def with_will(name, delay=0):
    will = will_of(V5, f"state/{name}", b"offline", properties(will_delay=delay))
    return {"will": will, "will_qos": 1, "will_retain": True}


@pytest.mark.parametrize("victim", [0, pytest.param(2, marks=pytest.mark.full)], ids=["leader", "follower"])
def test_clients_wait_for_the_election_and_the_adoption_and_their_wills_come_first(own_cluster, victim):
    nodes = leader_first(own_cluster())
    crashing = nodes.pop(victim)
    watcher, _ = opened(nodes[0], keep_alive=0)
    watcher.subscribe("state/#", 1)
    clients = {f"kept{number}": persistent(V5) | with_will(f"kept{number}") for number in range(4)}
    clients |= {f"clean{number}": with_will(f"clean{number}") for number in range(4)}
    clients["delayed"] = persistent(V5) | with_will("delayed", delay=600)
    with contextlib.ExitStack() as stack:
        for name, settings in clients.items():
            wire, _ = opened(crashing, V5, name, **settings)
            stack.callback(wire.close)
            wire.subscribe(f"commands/{name}", 1)
        opened(crashing, V311, "old", clean=False)[0].close()
        crashing.kill()
        back = {name: asking(nodes[at % 2], name, **settings) for at, (name, settings) in enumerate(clients.items())}
        old = asking(nodes[0], "old", V311, clean=False)
        for name, wire in sorted(back.items()):
            stack.callback(wire.close)
            connack = wire.receive(45)
            assert (connack.reason, connack.resumed) == (0, not name.startswith("clean")), name
            wire.publish(f"state/{name}", b"online", qos=1)
        assert old.expect(CONNACK).resumed
        old.close()
        seen = {name: [] for name in clients}
        while any(b"online" not in states for states in seen.values()):
            message = watcher.expect_message()
            seen[message.topic.removeprefix("state/")].append(message.payload)
        assert seen == {name: [b"online"] if name == "delayed" else [b"offline", b"online"] for name in clients}
        late, _ = opened(nodes[1])
        late.subscribe("state/+")
        assert {late.expect_message().topic for _ in range(8)} == {f"state/{name}" for name in clients if name != "delayed"}
        late.close()
    watcher.close()


@pytest.mark.full
def test_no_waiting_client_is_refused_at_the_moment_of_its_adoption(own_cluster):
    """A claim is repeated every 1.5 s here. The clients arrive throughout that time, so some repeats meet the adoption."""
    cluster = own_cluster(mqtt={"limits": {"connect-timeout": "2s"}}, cluster={"dead-node-timeout": "6s"})
    leader, other, crashing = leader_first(cluster)
    names = [f"kept{number}" for number in range(75)]
    for name in names:
        opened(crashing, V5, name, **persistent(V5))[0].close()
    await_offline(leader)
    mark = other.log_mark()
    crashing.kill()
    other.await_line("link to a peer is down", since=mark)
    with contextlib.ExitStack() as stack:
        wires = []
        for name in names:
            wires.append(stack.enter_context(contextlib.closing(asking(leader, name, **persistent(V5)))))
            time.sleep(1.5 / len(names))
        connacks = [wire.expect(CONNACK) for wire in wires]
    assert {(connack.reason, connack.resumed) for connack in connacks} == {(0, True)}


@pytest.mark.parametrize(
    ("victim", "replicas", "seconds"),
    [(2, 3, 0), *(pytest.param(*each, 5, marks=pytest.mark.full) for each in ((0, 3), (2, 3), (2, 1)))],
    ids=["at-once", "leader", "follower", "no-copies"],
)
def test_clients_wait_for_a_node_that_its_supervisor_starts_again(own_cluster, victim, replicas, seconds):
    cluster = own_cluster(cluster={"replicas": replicas})
    nodes = leader_first(cluster)
    crashing = nodes.pop(victim)
    names = [f"kept{number}" for number in range(10)]
    with contextlib.ExitStack() as stack:
        for name in names:
            stack.callback(opened(crashing, V5, name, **persistent(V5))[0].close)
        crashing.kill()
        wires = [asking(nodes[at % 2], name, **persistent(V5)) for at, name in enumerate(names)]
        for wire in wires:
            stack.callback(wire.close)
        time.sleep(seconds)
        cluster.bring_back(cluster.nodes.index(crashing))
        connacks = [wire.expect(CONNACK) for wire in wires]
    assert [(connack.reason, connack.resumed) for connack in connacks] == [(0, True)] * len(names)


@pytest.mark.full
def test_the_wait_ends_without_a_connack_at_four_times_connect_timeout(own_cluster):
    cluster = own_cluster(mqtt={"limits": {"connect-timeout": "2s"}}, cluster={"dead-node-timeout": "30s"})
    _, other, crashing = leader_first(cluster)
    opened(crashing, V5, "kept", **persistent(V5))[0].close()
    await_offline(other)
    crashing.kill()
    began = time.monotonic()
    with contextlib.closing(asking(other, "kept", **persistent(V5))) as wire:
        wire.expect_closed()
    assert time.monotonic() - began > 7
    _, diagnosis = get(other, "/api/v1/client?id=kept")
    assert "did not end in time" in diagnosis["disconnects"][0]["reason"]


@pytest.mark.full
def test_a_node_without_a_majority_does_not_make_a_client_wait(own_cluster):
    leader, follower, left = leader_first(own_cluster())
    for node in (leader, follower):
        node.kill()
    with contextlib.closing(asking(left, "kept", **persistent(V5))) as wire:
        assert wire.receive(15).reason == SERVER_UNAVAILABLE
    for name in ("kept", "other"):
        with contextlib.closing(asking(left, name, **persistent(V5))) as wire:
            assert wire.receive(5).reason == SERVER_UNAVAILABLE


@pytest.mark.full
def test_a_will_is_retained_on_a_node_without_a_majority(own_cluster):
    cluster = own_cluster()
    device, _ = opened(cluster.nodes[2], V5, "device", keep_alive=0, **with_will("device"))
    device.publish("state/device", b"online", qos=1, retain=True)
    for node in cluster.nodes[:2]:
        node.kill()
    device.publish("other", b"waits for the store", retain=True)
    await_fact(lambda: cluster.nodes[2].metric("corqtt_store_full"), "the store counts as full", 60)
    device.close()
    cluster.bring_back(0, 1)
    cluster.await_ready()

    def retained():
        with contextlib.closing(opened(cluster.nodes[0])[0]) as late:
            late.subscribe("state/device")
            return late.expect_message().payload

    await_fact(lambda: retained() == b"offline", "the will is retained on another node")


def test_a_message_has_no_more_time_on_another_node(cluster):
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(contextlib.closing(opened(node)[0])) for node in cluster.nodes]
        for wire in wires:
            wire.subscribe("expiring/+")
        for number, wire in enumerate(20 * wires):
            wire.publish(f"expiring/{number}", block=properties(message_expiry=100))
            assert all(90 <= each.expect_message().properties["message_expiry"] <= 100 for each in wires)
