# SPDX-License-Identifier: Apache-2.0
"""configs/haproxy.cfg with a real HAProxy in front of three nodes."""

import contextlib

import pytest

from deploy.balancer import CLIENT_ADDRESS, Balancer
from harness.cluster import Cluster
from harness.http import Api
from harness.transport import listener


@pytest.fixture
def nodes(tmp_path):
    cluster = Cluster(3, directory=tmp_path, store="memory", at_once=True, shards=1, listeners=[("proxy2", listener("proxy2"))])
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
