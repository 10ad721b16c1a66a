# SPDX-License-Identifier: Apache-2.0
"""configs/haproxy.cfg with a real HAProxy in front of three nodes. Only its addresses are replaced."""

import contextlib
import socket
import subprocess

import pytest

from harness import DEADLINE, V5, Deadline, unique
from harness.broker import ROOT
from harness.cluster import Cluster, free_ports
from harness.http import Api
from harness.transport import LOOPBACK, listener
from harness.wire import Wire

# Not the address that HAProxy connects from.
CLIENT_ADDRESS = "127.0.0.77"


class Balancer:
    def __init__(self, nodes, folder):
        (self.port,) = free_ports(1)
        self.clients = []
        addresses = {"bind :1883": f"bind {LOOPBACK}:{self.port}"}
        for number, node in enumerate(nodes, 1):
            addresses[f"10.0.0.{number}:1883 port 8080"] = f"{node.host}:{node.port} port {node.http[1]}"
        text = (ROOT / "configs/haproxy.cfg").read_text()
        for shipped, own in addresses.items():
            assert text.count(shipped) == 1, shipped
            text = text.replace(shipped, own)
        (folder / "haproxy.cfg").write_text(text)
        self.log = folder / "haproxy.log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(["haproxy", "-db", "-n", "100", "-f", folder / "haproxy.cfg"], stdout=log, stderr=log)

    def await_state(self, server, state):
        deadline = Deadline(f"HAProxy finds {server} {state}")
        while f"Server mqtt/{server} is {state}" not in self.log.read_text():
            deadline.pause()

    def connect(self):
        """Connects a client that must be admitted at its first CONNECT, and returns its id."""
        deadline = Deadline("HAProxy listens")
        while True:
            assert self.process.poll() is None
            with contextlib.suppress(ConnectionRefusedError):
                opened = socket.create_connection((LOOPBACK, self.port), DEADLINE, (CLIENT_ADDRESS, 0))
                break
            deadline.pause()
        self.clients.append(Wire(None, V5, opened))
        client_id = unique()
        self.clients[-1].connect(client_id)
        return client_id

    def close(self):
        for client in self.clients:
            client.close()
        self.process.kill()
        self.process.wait()
        # pytest shows it if the test has failed
        print(self.log.read_text())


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
