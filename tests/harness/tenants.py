# SPDX-License-Identifier: Apache-2.0
"""Brokers with one listener for the clients without a tenant, and one for each of two tenants."""

import contextlib

from . import V5, Deadline
from .http import Api
from .login import bearer
from .sessions import leave
from .transport import listener
from .waiting import until
from .wire import CONNACK, PUBACK, Wire, connect, properties, publish

NOT_AUTHORIZED, QUOTA_EXCEEDED, ADMINISTRATIVE_ACTION = 0x87, 0x97, 0x98
TENANTS = (None, "acme", "bolt")
NAMES = ("messages_received", "bytes_received", "messages_sent", "bytes_sent")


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


def burst(wire, messages, **settings):
    """Publishes topics with payloads at QoS 1, a hundred at a time. Returns those that were accepted."""
    accepted = []
    for start in range(0, len(messages), 100):
        some = {wire.pid(): message for message in messages[start : start + 100]}
        wire.send(b"".join(publish(V5, *message, qos=1, pid=pid, **settings) for pid, message in some.items()))
        for _ in some:
            answer = wire.expect(PUBACK)
            assert answer.reason < 0x80 or answer.reason == QUOTA_EXCEEDED
            accepted += [some[answer.pid]] * (answer.reason < 0x80)
    return accepted


def drain(wire, count):
    return [(message.topic, message.payload) for message in (wire.expect_message() for _ in range(count))]


def await_totals(node, *counts, name="acme"):
    wanted = dict(zip(NAMES, counts, strict=True))
    until(lambda: Api(node).get(f"/api/v1/tenants/{name}")["totals"], wanted.__eq__, f"{name} has the totals {wanted}")


def exchange(clients, sender, receiver):
    """Ten messages of 100 bytes, each to two clients."""
    subscribers = [clients.connect(receiver, "acme", f"s{qos}", block=properties(receive_maximum=2)) for qos in (0, 1)]
    for qos, wire in enumerate(subscribers):
        wire.subscribe("t", qos)
    publisher = clients.connect(sender, "acme", "publisher")
    publisher.send(b"".join(publish(V5, "t", bytes(100), qos=1, pid=pid) for pid in range(1, 11)))
    for wire in subscribers:
        for _ in range(10):
            wire.expect_message()
        leave(wire)
