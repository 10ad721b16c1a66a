# SPDX-License-Identifier: Apache-2.0
"""configs/haproxy.cfg in a real HAProxy. It gets other addresses, and checks the nodes over plain HTTP."""

import contextlib
import socket
import subprocess

from harness import DEADLINE, V5, Deadline, unique
from harness.broker import ROOT
from harness.ports import free_ports
from harness.transport import LOOPBACK
from harness.wire import Wire

# Not the address that HAProxy connects from.
CLIENT_ADDRESS = "127.0.0.77"


class Balancer:
    def __init__(self, nodes, folder, connections=100, balance="leastconn"):
        (self.port,) = free_ports(1)
        self.clients = []
        addresses = {"bind :8883": f"bind {LOOPBACK}:{self.port}", "balance leastconn": f"balance {balance}"}
        addresses[" check-ssl ca-file /etc/haproxy/corqtt-ca.pem"] = ""
        for number, node in enumerate(nodes, 1):
            addresses[f"10.0.0.{number}:8883 port 8080"] = f"{node.host}:{node.port} port {node.http[1]}"
        text = (ROOT / "configs/haproxy.cfg").read_text()
        for shipped, own in addresses.items():
            assert text.count(shipped) == 1, shipped
            text = text.replace(shipped, own)
        (folder / "haproxy.cfg").write_text(text)
        self.log = folder / "haproxy.log"
        with self.log.open("w") as log:
            command = ["haproxy", "-db", "-n", str(connections), "-f", folder / "haproxy.cfg"]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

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
