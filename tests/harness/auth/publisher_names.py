# SPDX-License-Identifier: Apache-2.0
"""Users whose messages name their publisher, and properties that try to forge those names."""

import contextlib

import yaml

from harness import V5
from harness.backup import Operator
from harness.login import bearer
from harness.transport import listener
from harness.wire import Wire, properties

CLIENT_ID, USERNAME, SOURCE = "corqtt-client-id", "corqtt-username", "corqtt-auth-source"
OWN = [("unit", "kWh"), ("unit", "W")]
FORGED = [(USERNAME, "boss"), OWN[0], (CLIENT_ID, "boss-1"), (USERNAME.upper(), "boss"), (SOURCE, "staff"), OWN[1], (USERNAME, "")]
OF_ANN = [(CLIENT_ID, "meter-1"), (USERNAME, "ann")]
# the listeners of `start`
LOGIN, OPEN, BY_CLIENT_ID, ACME = range(4)
LISTENERS = [("tcp", listener("tcp") | more) for more in ({}, {"auth": "anonymous"}, {"auth": "clientid"}, {"tenant": "acme"})]


def forged(**more):
    return properties(*(("user_property", pair) for pair in FORGED), **more)


def login(user):
    return {"username": user, "password": f"of {user}".encode()}


def names(message):
    return message.properties.get("user_property", [])


class NamedUsers(contextlib.ExitStack):
    """The settings of brokers with the users ann, bob and backend, who may use every topic."""

    def __init__(self, directory):
        super().__init__()
        users = {name: {"password": f"of {name}"} for name in ("ann", "bob", "backend")}
        self.users = directory / "users.yml"
        self.users.write_text(yaml.safe_dump({"password-hash": 0, "users": users, "acl": {"#": 3, "$sparkplug/#": 1}}))
        self.operator = Operator(directory)
        self.settings = self.operator.settings | {"auth": {"way": "username", "datasource": "file", "conf-path": str(self.users)}}

    def api(self, node):
        return bearer(node, self.operator.token)

    def client(self, node, client_id, user, at=LOGIN, version=V5, **settings):
        wire = self.enter_context(contextlib.closing(Wire(node.endpoints[at], version)))
        wire.connect(client_id, keep_alive=0, **(login(user) if user else {}) | settings)
        return wire

    def reader(self, node, at=LOGIN, topic_filter="#"):
        wire = self.client(node, None, "backend", at)
        wire.subscribe(topic_filter, 1)
        return wire
