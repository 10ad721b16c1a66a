# SPDX-License-Identifier: Apache-2.0
"""Brokers with one listener for the clients without a tenant, and one for each of two tenants."""

import contextlib

from harness import V5, Deadline
from harness.http import Api
from harness.login import bearer
from harness.transport import listener
from harness.wire import CONNACK, Wire, connect

NOT_AUTHORIZED, QUOTA_EXCEEDED, ADMINISTRATIVE_ACTION = 0x87, 0x97, 0x98
TENANTS = (None, "acme", "bolt")


def listeners():
    return [("tcp", listener("tcp") | ({"tenant": name} if name else {})) for name in TENANTS]


def door(node, tenant):
    return node.endpoints[TENANTS.index(tenant)]


def put(node, name, state=None, token=None, **quotas):
    api = bearer(node, token) if token else Api(node)
    answer = api.put(f"/api/v1/tenants/{name}", {"state": state, "quotas": quotas})
    assert answer["missing_nodes"] == []
    return answer


def await_usage(node, name, **wanted):
    deadline = Deadline("")
    while True:
        usage = Api(node).get(f"/api/v1/tenants/{name}")["usage"]
        if wanted.items() <= usage.items():
            return usage
        deadline.what = f"{name} uses {wanted} instead of {usage}"
        deadline.pause()


class Clients(contextlib.ExitStack):
    """Raw connections of MQTT 5, which are closed at the end."""

    def ask(self, node, tenant, client_id, **settings):
        wire = self.enter_context(contextlib.closing(Wire(door(node, tenant), V5)))
        wire.send(connect(V5, client_id, keep_alive=0, **settings))
        return wire

    def attempt(self, node, tenant, client_id, **settings):
        wire = self.ask(node, tenant, client_id, **settings)
        wire.connack = wire.expect(CONNACK)
        return wire

    def connect(self, node, tenant, client_id, **settings):
        wire = self.attempt(node, tenant, client_id, **settings)
        assert wire.connack.reason == 0, wire.connack
        return wire


def received(wire, marker="marker"):
    """The topics and payloads that arrive before a message which the client now sends to itself."""
    wire.subscribe(marker, 1, amid_traffic=True)
    wire.publish(marker, b"end")
    found = []
    while (message := wire.expect_message()).topic != marker:
        found.append((message.topic, message.payload))
    return found
