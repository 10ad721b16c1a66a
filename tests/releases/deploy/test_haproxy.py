# SPDX-License-Identifier: Apache-2.0
"""configs/haproxy.cfg with a real HAProxy in front of three nodes."""

import contextlib
import time

import pytest

from harness import Deadline
from harness.cluster import DEFAULT_DRAIN_DELAY, Cluster
from harness.http import Api
from harness.servers.balancer import CLIENT_ADDRESS, Balancer
from harness.transport import listener
from harness.wire import DISCONNECT


@pytest.fixture
def nodes(tmp_path, request):
    """The parameter is added to the nodes' environment."""
    settings = {"shards": 1, "listeners": [("proxy2", listener("proxy2"))], "env": getattr(request, "param", None)}
    cluster = Cluster(3, directory=tmp_path, store="memory", at_once=True, **settings)
    try:
        cluster.await_ready()
        cluster.await_votes()
        yield cluster.nodes
    finally:
        cluster.kill()


def clients_at(node, ids):
    return [client for client in Api(node).get("/api/v1/mqtt/clients")["items"] if client["id"] in ids]


def test_clients_keep_their_address_and_reach_only_ready_nodes(nodes, tmp_path):
    first, second, third = nodes
    with contextlib.closing(Balancer(nodes, tmp_path)) as balancer:
        ids = [balancer.connect() for _ in nodes]
        for node, client in zip(nodes, balancer.clients, strict=True):
            assert [each["ip"].split(":")[0] for each in clients_at(node, ids)] == [CLIENT_ADDRESS]
            client.subscribe("news")
        balancer.clients[0].publish("news", b"hello")
        assert [client.expect_message().payload for client in balancer.clients] == [b"hello"] * 3

        # A drained node still accepts TCP connections, so only /readyz keeps clients away.
        Api(first).post("/api/v1/node/node2/drain")
        balancer.await_state("c02", "DOWN")
        ids = [balancer.connect() for _ in range(4)]
        assert [len(clients_at(node, ids)) for node in nodes] == [2, 0, 2]

        Api(first).post("/api/v1/node/node2/undrain")
        third.terminate()
        balancer.await_state("c02", "UP")
        balancer.await_state("c03", "DOWN")
        ids = [balancer.connect() for _ in range(5)]
        assert clients_at(second, ids)
        assert len(clients_at(first, ids) + clients_at(second, ids)) == len(ids)


@pytest.mark.parametrize("nodes", [DEFAULT_DRAIN_DELAY], ids=["defaults"], indirect=True)
@pytest.mark.parametrize("cause", ["drain", pytest.param("sigterm", marks=pytest.mark.full)])
def test_nobody_is_refused_before_haproxy_has_noticed_that_a_node_goes(nodes, tmp_path, cause):
    first, second, _ = nodes
    with contextlib.closing(Balancer(nodes, tmp_path, connections=1000)) as balancer:
        ids = [balancer.connect() for _ in range(6)]
        if cause == "drain":
            Api(first).post("/api/v1/node/node2/drain")
        else:
            second.terminate()
        deadline = Deadline("HAProxy finds c02 DOWN")
        while "Server mqtt/c02 is DOWN" not in balancer.log.read_text():
            ids.append(balancer.connect())
            time.sleep(min(deadline.left(), 0.05))
        gone = {client["id"] for client in clients_at(second, ids)}
        assert len(gone) >= 2
        for client, client_id in list(zip(balancer.clients, ids, strict=True)):
            if client_id in gone:
                client.expect(DISCONNECT)
                client.close()
                balancer.connect()
