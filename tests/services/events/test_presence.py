# SPDX-License-Identifier: Apache-2.0
"""A consumer that keeps the highest `sequence` ends with the truth, through topics and through a webhook."""

import collections
import contextlib
import random
import resource
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5
from harness.cluster import running
from harness.faults.nodes import leader
from harness.login import bearer, dashboard_command
from harness.outputs.presence import LOGIN, Devices, TopicConsumer, await_agreement, online, peername, until, with_users
from harness.wire import Wire, connect, persistent

QUICK = {"lease": 1, "dead-node-timeout": 3}


def full(*values):
    return pytest.param(*values, marks=pytest.mark.full)


class Scene:
    """Brokers with authentication, their devices, and both consumers."""

    def __init__(self, stack, directory, receiver):
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        self._stack, self._directory, self.receiver = stack, directory, receiver
        self._token = dashboard_command("token", directory / "tokens", "test", "--role=viewer")
        self.settings = {**with_users(directory), "dashboard": {"tokens-file": str(directory / "tokens")}}
        self.devices = stack.enter_context(contextlib.closing(Devices()))
        self.nodes, self.topics = [], None

    def start_cluster(self, **settings):
        events = {"topics": True, "webhooks": [self.receiver.webhook(batch=100)]}
        cluster = self._stack.enter_context(
            running(self._directory, store="fjall", more={**self.settings, "events": events}, **settings)
        )
        self._stack.callback(lambda: print(*(node.log_tail(25) for node in cluster.nodes), sep="\n"))
        cluster.await_ready()
        self.watch(cluster.nodes)
        return cluster

    def watch(self, nodes):
        self.nodes, self.topics = nodes, self._stack.enter_context(contextlib.closing(TopicConsumer(nodes)))

    def agreed(self, *places):
        """The connected devices, once both consumers agree with the API, and still do when these nodes have sent all."""
        nodes = [self.nodes[place] for place in places] or self.nodes
        route = "/api/v1/cluster/clients" if len(self.nodes) > 1 else "/api/v1/mqtt/clients"
        await_agreement(bearer(nodes[0], self._token), route, self.receiver, self.topics)
        gauges = ("corqtt_events_held_bytes", "corqtt_events_topics_buffer_bytes", "corqtt_webhook_buffer_bytes")
        until(lambda: not any(node.metric(name) for node in nodes for name in gauges), "no event waits")
        return await_agreement(bearer(nodes[0], self._token), route, self.receiver, self.topics)


@pytest.fixture
def scene(stack, tmp_path, receiver):
    return Scene(stack, tmp_path, receiver)


def names(numbers):
    return {f"d{number}" for number in numbers}


def node_down(consumer):
    return {event["clientid"]: event for event in consumer.events if event.get("reason") == "node_down"}


@pytest.mark.parametrize("takeovers", [200, full(1000)])
def test_takeovers_between_nodes(scene, stack, takeovers):
    scene.start_cluster()
    history = collections.defaultdict(list)
    for turn in range(takeovers // 20 + 1):
        scene.devices.connect({number: scene.nodes[(number + turn) % 3] for number in range(20)})
        for name, wire in scene.devices.wires.items():
            history[name] += [("client.connected", peername(wire)), ("client.disconnected", peername(wire))]
    assert scene.agreed() == names(range(20))
    for consumer in (scene.receiver, scene.topics):
        for name, expected in history.items():
            events = {event["sequence"]: event for event in consumer.events if event["clientid"] == name}
            assert [(event["event"], event["peername"]) for _, event in sorted(events.items())] == expected[:-1]
            assert {event.get("reason") for event in events.values()} == {None, "takenover"}

    # each id at all three nodes in the same instant, so that no node knows of the others' connections
    racers = [
        (f"r{number}", stack.enter_context(contextlib.closing(Wire(node, V5)))) for number in range(50) for node in scene.nodes
    ]
    for name, wire in racers:
        wire.send(connect(V5, name, **LOGIN))
    for _, wire in racers:
        wire.receive()
    assert len(scene.agreed()) == 70


@pytest.mark.parametrize(("count", "shards"), [(600, 2), full(10_000, 2), full(3000, 32)])
def test_a_storm(scene, count, shards):
    scene.start_cluster(shards=shards)
    scene.devices.spread(scene.nodes, range(count))
    assert scene.agreed() == names(range(count))
    scene.devices.drop(range(count))
    scene.devices.spread(scene.nodes[::-1], range(count // 2))
    assert scene.agreed() == names(range(count // 2))


def test_a_killed_node_with_disconnects_in_its_queue(scene):
    cluster = scene.start_cluster(cluster=QUICK)
    place = leader(cluster)
    victim, others = scene.nodes[place], [at for at in range(3) if at != place]
    scene.devices.spread([victim], range(60))
    assert scene.agreed() == names(range(60))
    addresses = online(scene.receiver.events)
    scene.receiver.close()
    scene.devices.drop(range(20))
    until(lambda: not names(range(20)) & online(scene.topics.events).keys(), "the topics have the disconnects")
    # the cluster may not have heard of these
    scene.devices.spread([victim], range(60, 80, 2))
    victim.kill()
    scene.receiver.open()
    scene.devices.spread([scene.nodes[at] for at in others], range(10, 30))
    assert scene.agreed(*others) == names(range(10, 30))
    reported = node_down(scene.receiver)
    for name in names(range(60)):
        assert [reported[name][key] for key in ("node", "username", "peername")] == [f"node{place + 1}", "fleet", addresses[name]]
    # what the node has left in its store must not change that
    cluster.bring_back(place)
    assert scene.agreed() == names(range(10, 30))


@pytest.mark.parametrize(("seconds", "timeouts"), [(0, QUICK), full(30, {})])
def test_a_paused_node(scene, seconds, timeouts):
    cluster = scene.start_cluster(cluster=timeouts)
    scene.devices.spread(scene.nodes[2:], range(40))
    assert scene.agreed() == names(range(40))
    scene.devices.spread(scene.nodes[2:], range(40, 60, 2))
    scene.nodes[2].process.send_signal(signal.SIGSTOP)
    end = time.monotonic() + seconds
    scene.devices.spread(scene.nodes[:2], range(30, 50))
    assert scene.agreed(0, 1) == names(range(30, 50))
    until(lambda: time.monotonic() >= end, "the pause is over")
    scene.nodes[2].process.send_signal(signal.SIGCONT)
    scene.nodes[2].await_line("declared this node dead")
    cluster.await_ready()
    scene.devices.spread(scene.nodes[2:], range(20, 35))
    assert scene.agreed() == names(range(20, 50))


@pytest.mark.full
def test_a_rolling_restart(scene):
    cluster = scene.start_cluster()
    scene.devices.spread(scene.nodes, range(60))
    for place in range(3):
        scene.nodes[place].stop()
        # half of the node's devices come back, to a node that is still to restart or has done so
        scene.devices.spread([scene.nodes[(place + 1) % 3]], [number for number in range(30) if number % 3 <= place])
        cluster.bring_back(place)
        cluster.await_votes()
        assert scene.agreed() == names(number for number in range(60) if number < 30 or number % 3 > place)


@pytest.mark.parametrize("end", ["kill", "stop"])
def test_a_single_broker_that_ends(scene, start, end):
    def spawn():
        return start(scene.receiver.webhook(), topics=True, more=scene.settings, store="fjall")

    scene.watch([spawn()])
    scene.devices.spread(scene.nodes, range(60))
    assert scene.agreed() == names(range(60))
    scene.receiver.close()
    scene.devices.spread(scene.nodes, range(60, 80))
    scene.devices.drop(range(20))
    getattr(scene.nodes[0], end)()
    scene.receiver.open()
    scene.nodes[0] = spawn()
    scene.devices.spread(scene.nodes, range(10, 30))
    assert scene.agreed() == names(range(10, 30))
    if end == "kill":
        assert node_down(scene.receiver).keys() & node_down(scene.topics).keys() >= names(range(20, 60))


def churn(nodes, wires, is_done):
    """Connects and drops 200 client ids at random nodes, and waits for no answer."""
    while not is_done.wait(0.002):
        number = random.randrange(200)
        with contextlib.suppress(OSError):
            wires.append(Wire(random.choice(nodes), V5))
            wires[-1].send(connect(V5, f"d{number}", **LOGIN, **(persistent(V5) if number % 4 == 0 else {})))
        if len(wires) > 300:
            wires.pop(random.randrange(len(wires))).close()


@pytest.mark.full
@pytest.mark.parametrize("victims", [1, 2, 3])
def test_nodes_are_killed_while_clients_come_and_go(scene, victims):
    cluster, wires = scene.start_cluster(cluster=QUICK), []
    for _ in range(3):
        is_done, wanted = threading.Event(), len(scene.receiver.events) + 1000
        with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
            churning = pool.submit(churn, scene.nodes, wires, is_done)
            stack.callback(is_done.set)
            scene.receiver.await_events(wanted)
            places = random.sample(range(3), victims)
            for place in places:
                scene.nodes[place].kill()
            # only briefly, since later connections hide what the kill has left behind
            time.sleep(random.uniform(0, 0.3))
        churning.result()
        cluster.bring_back(*places)
        cluster.await_votes()
        scene.agreed()
    assert node_down(scene.receiver)
    for wire in wires:
        wire.close()
