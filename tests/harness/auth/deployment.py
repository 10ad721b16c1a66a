# SPDX-License-Identifier: Apache-2.0
"""A broker with authentication, and clients that log in to it."""

import collections
import contextlib
import socket

import yaml

from harness import V5, unique
from harness.broker import SpawnedBroker
from harness.client import World
from harness.transport import LOOPBACK
from harness.wire import CONNACK, Wire, connect

ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED = 0x00, 0x86, 0x87
# How a login ends while the source fails or the broker is busy.
UNAVAILABLE = "closed without CONNACK"
# The subjects of a reload's log lines.
SOURCE, LIST = "the source's settings", "black and white list"
User = collections.namedtuple("User", "name password")


def outcome(wire):
    """The reason code of the CONNACK that comes next, or `UNAVAILABLE`."""
    if (found := wire.receive()) is None:
        return UNAVAILABLE
    assert found.kind == CONNACK, found
    return found.reason


def may_publish(client, topic):
    """For a client of 5.0, which is told."""
    reason = client.publish(topic, qos=1)
    assert reason < 0x80 or reason == NOT_AUTHORIZED
    return reason < 0x80


@contextlib.contextmanager
def killed(server):
    """The server is down meanwhile. Its port refuses connections, and is held so that nobody else is given it."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.kill()
        try:
            holder.bind((LOOPBACK, server.port))
            yield
        finally:
            # the holder does not listen, so a server with SO_REUSEADDR can bind beside it
            server.start()


class Deployment:
    """`source` has `kind` and `settings`; `more` overrides keys of its file, and `auth` keys of the broker's block."""

    def __init__(self, directory, source, more=None, *, blacklist=None, auth=None, dashboard=None, **options):
        # on a loaded machine, a hash at a low priority takes longer than the default timeouts
        self.source, self._more = source, {"timeout": "1m", **(more or {})}
        patient = {"limits": {"connect-timeout": "1m"}}
        self.file, self.list = directory / "source.yml", directory / "list.yml"
        self._write()
        auth = {"way": 1, "datasource": source.kind, "conf-path": str(self.file), **(auth or {})}
        if blacklist is not None:
            self.list.write_text(yaml.safe_dump(blacklist))
            auth["blacklist-path"] = str(self.list)
        self.broker = SpawnedBroker(conf=yaml.safe_dump({"auth": auth, "mqtt": patient, "dashboard": dashboard or {}}), **options)
        self.world = World(self.broker, V5)

    def _write(self):
        self.file.write_text(yaml.safe_dump({**self.source.settings, **self._more}, allow_unicode=True))

    def user(self, rules=None, *, name=None, password=None, allow=True):
        """Adds or replaces a user in the source."""
        user = User(name or unique("u"), password or unique("secret-"))
        self.source.put(*user, rules or {}, allow)
        self._publish_change()
        return user

    def set_rules(self, user, rules):
        self.source.set_rules(user, rules)
        self._publish_change()

    def delete(self, user):
        self.source.delete(user.name)
        self._publish_change()

    def _publish_change(self):
        if self.source.server is None:
            self._write()
            assert "read again" in self.reload()

    def reload(self, subject=SOURCE):
        """Sends SIGHUP, and returns the log's line about that subject."""
        mark = self.broker.log_mark()
        self.broker.reload()
        # a line that is not awaited here could pass for that of the next reload
        subjects = (SOURCE, LIST) if self.list.exists() else (SOURCE,)
        lines = {each: self.broker.await_line(each, "of=auth", since=mark) for each in subjects}
        return lines[subject]

    def client(self, user, client_id=None, **options):
        """A paho client that has not connected yet."""
        client = self.world.client(client_id, **options)
        client.paho.username_pw_set(*user)
        return client

    def connect(self, user, client_id=None, **options):
        return self.client(user, client_id, **options).connect()

    def login(self, user, client_id=None, *, version=V5, endpoint=None, **options):
        """The `outcome` of a login."""
        name, password = user
        password = password.encode() if isinstance(password, str) else password
        with contextlib.closing(Wire(endpoint or self.broker, version, **options)) as wire:
            wire.send(connect(version, client_id or unique("c"), username=name, password=password))
            return outcome(wire)

    def cause(self, user, client_id=None, **options):
        """Logs in, and returns the reason code with the log's line about that client."""
        client_id = client_id or unique("c")
        return self.login(user, client_id, **options), self.broker.await_line(client_id, "refused")

    def close(self):
        try:
            self.world.close()
        finally:
            self.broker.stop()
