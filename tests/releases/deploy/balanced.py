# SPDX-License-Identifier: Apache-2.0
"""Three nodes that keep their ports over restarts, as a load balancer needs."""

from harness.cluster import Cluster
from harness.http import Api
from harness.ports import free_ports
from harness.transport import LOOPBACK, listener


class BalancedCluster(Cluster):
    def __init__(self, directory, **settings):
        self._client_ports = [free_ports(2) for _ in range(3)]
        super().__init__(3, places=3, directory=directory, store="fjall", at_once=True, level="info", **settings)

    def spawn(self, place):
        mqtt, http = (f"{LOOPBACK}:{port}" for port in self._client_ports[place])
        return super().spawn(place, listeners=[("proxy2", listener("proxy2") | {"address": mqtt})], http=http)

    def clients(self):
        return [Api(node).get("/api/v1/mqtt/stat/online") for node in self.nodes]
