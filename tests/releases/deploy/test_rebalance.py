# SPDX-License-Identifier: Apache-2.0
"""`corqtt ctl rebalance`, behind a real HAProxy."""

import collections
import contextlib
import itertools
import resource
import select
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import DEADLINE, V5, V311, Deadline
from harness.backup import url
from harness.cluster import Cluster
from harness.ctl import Ctl
from harness.servers.balancer import Balancer
from harness.sessions import admitted, payloads_so_far
from harness.wire import Wire, connect, opened, persistent
from releases.deploy.balanced import BalancedCluster
from releases.deploy.fleet import Fleet

DRAIN_SECONDS = 30


class Rebalancing(contextlib.ExitStack):
    """Three nodes with fixed ports, behind HAProxy."""

    def __init__(self, directory):
        super().__init__()
        self.directory, self.cluster = directory, None

    def start(self, clients, balance="leastconn", drain_seconds=DRAIN_SECONDS):
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        self.cluster = BalancedCluster(self.directory, shards=2, mqtt={"limits": {"drain-timeout": drain_seconds}})
        self.callback(self.cluster.kill)
        self.cluster.await_votes()
        self.balancer = self.enter_context(contextlib.closing(Balancer(self.cluster.nodes, self.directory, clients + 500, balance)))
        self.fleet = self.enter_context(contextlib.closing(Fleet(self.balancer.port)))
        self.ctl = Ctl(self.directory, url(self.cluster.nodes[0]))

    def fill_two_nodes(self, clients, **kind):
        self.ctl.run("drain", "node3", "--wait")
        self.balancer.await_state("c03", "DOWN")
        self.fleet.add(clients, **kind)
        self.ctl.run("drain", "node3", "--undo")
        self.balancer.await_state("c03", "UP")

    def await_clients(self, holds):
        deadline = Deadline("the nodes have their clients")
        while not holds(clients := self.cluster.clients()):
            deadline.what = f"the nodes have other numbers of clients than {clients}"
            deadline.pause()
        return clients


@pytest.fixture
def site(tmp_path):
    with Rebalancing(tmp_path) as site:
        yield site


def rebalance_under_load(site, *flags):
    """Returns the seconds that it took, and a function that gives the wills since its beginning."""
    devices, node = site.fleet.devices, site.cluster.nodes[0]
    # neither sends PINGREQ, and the watcher can be silent for two minutes
    (publisher, _), (watcher, _) = opened(node, keep_alive=0), opened(node, keep_alive=0)
    watcher.subscribe("wills/#", 1)
    connects, sent = [device.connects for device in devices], collections.defaultdict(set)
    with ThreadPoolExecutor(1) as pool:
        began = time.monotonic()
        running = pool.submit(site.ctl.json, "rebalance", "--wait", *flags)
        for number, device in enumerate(itertools.takewhile(lambda _: not running.done(), itertools.cycle(devices))):
            assert publisher.publish(f"to/{device.name}", b"%d" % number, qos=1).reason == 0
            sent[device].add(b"%d" % number)
        seconds, result = time.monotonic() - began, running.result()
    site.fleet.await_ready()
    clients = site.await_clients(lambda clients: sum(clients) == len(devices) + 2)
    print(f"{result} after {seconds:.1f} s, with {sum(map(len, sent.values()))} messages: {clients}")
    assert result["state"] == "finished"
    assert max(clients) <= 1.1 * min(clients)
    moves = [device.connects - before for device, before in zip(devices, connects, strict=True)]
    assert (max(moves), sum(moves)) == (1, result["sent"])
    assert {device.new_sessions for device in devices} == {1}
    deadline = Deadline("all messages have arrived")
    while any(payloads - device.payloads.keys() for device, payloads in sent.items()):
        deadline.pause()
    return seconds, lambda: payloads_so_far(watcher, publisher, "wills/marker", 1)


def test_persistent_clients_are_evened_out_and_lose_nothing(site):
    site.start(150)
    site.fleet.delays_wills = True
    site.fill_two_nodes(150)
    _, wills = rebalance_under_load(site)
    assert wills() == []
    assert site.ctl.json("rebalance", "--wait")["sent"] == 0

    site.cluster.nodes[2].kill()
    deadline = Deadline("the dead node is noticed")
    while "node3 is down" not in (done := site.ctl.run("rebalance", status=1)).stderr:
        assert "node3" in done.stderr
        deadline.pause()


@pytest.mark.full
@pytest.mark.timeout(900)
def test_six_thousand_clients_are_even_within_a_minute_after_a_rolling_restart(site):
    site.start(6000, drain_seconds=60)
    site.fleet.add(6000)
    for place, node in enumerate(site.cluster.nodes):
        node.terminate()
        assert node.wait(90) == 0
        site.fleet.await_ready()
        site.cluster.nodes[place] = site.cluster.spawn(place)
        site.ctl.run("nodes", "--wait")
        site.balancer.await_state(f"c0{place + 1}", "UP")
    assert site.cluster.clients()[2] == 0
    seconds, wills = rebalance_under_load(site)
    assert seconds < 60
    # a will that was held back in vain would come now
    time.sleep(60)
    assert wills() == []


@pytest.mark.full
def test_clean_sessions_move_only_if_asked_and_bridges_never(site):
    site.start(100)
    site.fill_two_nodes(60, is_clean=True)
    bridges = [Wire(node, V311) for node in site.cluster.nodes * 2]
    for number, bridge in enumerate(bridges):
        bridge.send(connect(V311, f"bridge-{number}", **persistent(V311)).replace(b"MQTT\x04", b"MQTT\x84"))
        assert bridge.receive().reason == 0
    assert "--clean-sessions" in site.ctl.run("rebalance", "--wait", status=1).stderr
    assert {device.connects for device in site.fleet.devices} == {1}
    site.ctl.run("rebalance", "--wait", "--clean-sessions")
    site.await_clients(lambda clients: clients == [22] * 3)
    for bridge in bridges:
        bridge.expect_alive()


def test_it_stops_if_the_load_balancer_sends_the_clients_back(site):
    site.start(200, balance="source")
    site.fleet.add(200)
    done = site.ctl.run("rebalance", "--wait", status=1)
    assert "came back" in done.stderr
    # the batch ends when the nodes count nine of the ten, whose CONNACKs the fleet may not have read yet
    deadline = Deadline("the ten clients are back")
    while sum(device.connects - 1 for device in site.fleet.devices) < 10:
        deadline.pause()
    site.fleet.await_ready()
    assert sum(device.connects - 1 for device in site.fleet.devices) == 10
    assert Ctl(site.directory, url(site.cluster.nodes[1])).json("rebalance", "--status", status=1)["sent"] == 10


@pytest.mark.full
def test_it_stops_if_the_clients_stay_away_or_the_operator_says_so(site):
    site.start(200)
    site.fill_two_nodes(200)
    other = Ctl(site.directory, url(site.cluster.nodes[1]))
    assert site.ctl.json("rebalance", "--rate=1")["state"] == "running"
    assert "runs already, on node1" in other.run("rebalance", status=1).stderr
    stopped = other.json("rebalance", "--stop")
    assert (stopped["state"], stopped["sent"] < 10) == ("stopped", True)

    site.fleet.await_ready()
    site.fleet.reconnects = False
    assert "10 of 10 clients have not reconnected" in other.run("rebalance", "--wait", status=1).stderr


@pytest.mark.full
def test_a_client_is_told_a_node_that_takes_clients(tmp_path):
    with contextlib.ExitStack() as stack:
        cluster = Cluster(0, places=2, directory=tmp_path, store="memory", at_once=True)
        stack.callback(cluster.kill)
        for place in range(2):
            cluster.cluster = {"server-reference": f"node{place + 1}.example.org:1883"}
            cluster.nodes.append(cluster.spawn(place))
        cluster.await_votes()
        wires = [admitted(cluster.nodes[0], V5, f"device-{number}")[0] for number in range(2)]
        Ctl(tmp_path, url(cluster.nodes[1])).run("rebalance")
        (told,), _, _ = select.select([wire.socket for wire in wires], [], [], DEADLINE)
        goodbye = next(wire for wire in wires if wire.socket is told).receive()
        assert (goodbye.reason, goodbye.properties["server_reference"]) == (0x9C, "node2.example.org:1883")
