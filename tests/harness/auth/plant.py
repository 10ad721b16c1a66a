# SPDX-License-Identifier: Apache-2.0
"""Brokers with access rules and an admin's token, and their devices."""

import contextlib

from harness import V5
from harness import wire as packets
from harness.login import dashboard_command
from harness.sessions import attempt, unavailable
from harness.waiting import until

SECRET = b"s3cret-word"
USERS = f"""\
password-hash: 0
users:
  device: {{password: {SECRET.decode()}}}
  reader: {{password: {SECRET.decode()}, acl: {{"plant/keys/#": 0}}}}
  leaver: {{password: {SECRET.decode()}}}
acl:
  "plant/#": 3
"""


def settings(directory):
    """Blocks for a settings file, and the admin's token."""
    users, tokens = directory / "users.yml", directory / "tokens"
    users.write_text(USERS)
    blocks = {"auth": {"way": 1, "datasource": 5, "conf-path": str(users)}, "dashboard": {"tokens-file": str(tokens)}}
    return blocks, dashboard_command("token", tokens, "operator", "--role=admin")


class Devices(contextlib.ExitStack):
    """Clients with persistent sessions, unless their settings say otherwise."""

    def attempt(self, node, name, username="device", password=SECRET, version=V5, **more):
        def once():
            return attempt(node, version, name, username=username, password=password, **more)

        # On a loaded machine a node may be without a lease for a moment.
        wire, connack = until(once, lambda tried: tried[1].reason != unavailable(version), "the node has a lease")
        self.callback(wire.close)
        return wire, connack.reason

    def connect(self, node, name, topic_filter=None, **more):
        wire, reason = self.attempt(node, name, **more)
        assert reason == 0
        if topic_filter:
            wire.subscribe(topic_filter, 1)
        return wire


def publish_numbered(wire, topic, count, size=0):
    for first in range(0, count, 500):
        numbers = range(first, min(first + 500, count))
        wire.send(*(packets.publish(V5, topic, (b"%d" % number).ljust(size), qos=1, pid=number % 500 + 1) for number in numbers))
        assert all(wire.expect(packets.PUBACK).reason < 0x80 for _ in numbers)


def refused_subscription(wire, topic_filter):
    wire.send(packets.subscribe(V5, wire.pid(), (topic_filter, 1)))
    assert wire.expect(packets.SUBACK).codes == [0x87]
