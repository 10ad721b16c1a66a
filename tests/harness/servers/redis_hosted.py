# SPDX-License-Identifier: Apache-2.0
"""Redis as it is hosted: replicas, Sentinel, a cluster, and an address in front of it."""

import contextlib
import select
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path

from harness import Deadline
from harness.ports import free_ports
from harness.servers.redis import Redis
from harness.transport import LOOPBACK


def until(what: str, fact: Callable[[], object]) -> None:
    """Returns once `fact` holds."""
    deadline = Deadline(what)
    while not fact():
        deadline.pause()


def follow(replica: Redis, master: Redis) -> None:
    """Makes `replica` a replica of `master`, and waits until it has the data."""
    master.command("CONFIG", "SET", "repl-diskless-sync", "no")
    replica.command("REPLICAOF", master.host, str(master.port))
    until("the replica has synced", lambda: b"master_link_status:up" in replica.command("INFO", "replication"))


class Sentinel(Redis):
    """One Sentinel with a quorum of one, which monitors `master` as `main`, as after `epoch` failovers."""

    def __init__(self, master: Redis, epoch: int = 0) -> None:
        self._master, self._epoch = master, epoch
        super().__init__()

    def arguments(self) -> list[str]:
        path = Path(self._directory.name, "sentinel.conf")
        path.write_text(
            f"bind {self.host}\nport {self.port}\ndir {self._directory.name}\n"
            f"sentinel monitor main {self._master.host} {self._master.port} 1\n"
            f"sentinel config-epoch main {self._epoch}\n"
            "sentinel down-after-milliseconds main 2000\nsentinel failover-timeout main 5000\n"
        )
        return ["redis-server", str(path), "--sentinel"]

    def await_replica(self) -> None:
        until("Sentinel knows the replica", lambda: b"\r\nok\r\n" in self.command("SENTINEL", "REPLICAS", "main"))


class ClusterNode(Redis):
    """A master of a Redis Cluster, without slots."""

    def arguments(self) -> list[str]:
        (self.bus_port,) = free_ports(1)
        return [*super().arguments(), "--cluster-enabled", "yes", "--cluster-port", str(self.bus_port)]

    @property
    def name(self) -> str:
        return self.command("CLUSTER", "MYID").split()[1].decode()

    def meet(self, other: ClusterNode) -> None:
        self.command("CLUSTER", "MEET", other.host, str(other.port), str(other.bus_port))
        for node, peer in ((self, other.name), (other, self.name)):
            until("the nodes have met", lambda node=node, peer=peer: peer.encode() in node.command("CLUSTER", "NODES"))
            until("the cluster is up", lambda node=node: b"cluster_state:ok" in node.command("CLUSTER", "INFO"))


class Front:
    """An address that leads to `target`, `delay` seconds away. `round_trips` counts the requests that got an answer."""

    def __init__(self, target: Redis, delay: float = 0) -> None:
        self.target, self.delay, self.round_trips = target, delay, 0
        self._listener = socket.create_server((LOOPBACK, 0))
        self._clients: list[socket.socket] = []
        self.address = f"{LOOPBACK}:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients.append(client)
                threading.Thread(target=self._relay, args=(client,), daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection((LOOPBACK, self.target.port)) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            last = client
            while True:
                source = select.select([client, server], [], [])[0][0]
                if not (data := source.recv(1 << 20)):
                    return
                if source is server and last is client:
                    self.round_trips += 1
                    time.sleep(self.delay)
                last = source
                (client if source is server else server).sendall(data)

    def move(self, target: Redis) -> None:
        """Points the address elsewhere, and breaks its connections."""
        self.target = target
        clients, self._clients = self._clients, []
        for client in clients:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.move(self.target)
