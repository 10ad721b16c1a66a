# SPDX-License-Identifier: Apache-2.0
"""A broker that restarts, and a cluster that loses a node. Applications connect to `port`, and the test's clients to `steady`."""

import contextlib
import socket
import threading

from harness import V5, unique
from harness.broker import SpawnedBroker
from harness.cluster import Cluster, get, place_of
from harness.ports import free_ports
from harness.servers.redis import store_flags
from harness.transport import LOOPBACK
from harness.wire import opened

DEFAULT_STORE = "fjall"


class Single:
    def __init__(self, directory):
        (self.port,) = free_ports(1)
        self._arguments = store_flags(DEFAULT_STORE, directory / "store")
        self.start()

    def start(self):
        listeners = [("tcp", {"kind": "tcp", "address": f"{LOOPBACK}:{self.port}"})]
        self.steady = SpawnedBroker(listeners=listeners, arguments=self._arguments)

    def interrupt(self):
        self.steady.stop()
        self.start()

    def close(self):
        print(self.steady.log_tail(25))
        self.steady.stop()


class Three:
    """`port` leads to `victim` while that node listens, and then to `heir`."""

    def __init__(self, directory, victim_leads=True, **settings):
        self.cluster = Cluster(3, directory=directory, store=DEFAULT_STORE, at_once=True, **settings)
        try:
            self.cluster.await_ready()
            self.cluster.await_votes()
            leader = self.cluster.nodes[place_of(get(self.cluster.nodes[0], "/readyz")[1]["leader"])]
            followers = [node for node in self.cluster.nodes if node is not leader]
            self.victim, self.heir, self.steady = [leader, *followers] if victim_leads else [*followers, leader]
            self._forwarder = Forwarder(self.victim.port, self.heir.port)
        except BaseException:
            self.cluster.kill()
            raise
        self.port = self._forwarder.port

    def await_wills(self):
        """A SUBACK comes after every node has the wills that the victim took before."""
        wire, _ = opened(self.victim, V5, unique("c"))
        wire.subscribe(unique("t/"))
        wire.close()

    def interrupt(self):
        self.await_wills()
        self.victim.kill()

    def close(self):
        self._forwarder.close()
        self.cluster.kill()
        print(*(node.log_tail(25) for node in self.cluster.nodes), sep="\n")
        assert not any(node.panicked for node in self.cluster.nodes)


class Forwarder:
    """A TCP load balancer that takes the first port that listens."""

    def __init__(self, *ports):
        self._ports, self._listener = ports, socket.create_server((LOOPBACK, 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, client):
        with client:
            for port in self._ports:
                with socket.socket() as server:
                    if server.connect_ex((LOOPBACK, port)) == 0:
                        upstream = threading.Thread(target=copy, args=(client, server), daemon=True)
                        upstream.start()
                        copy(server, client)
                        upstream.join()
                        return

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()


def copy(source, sink):
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)
