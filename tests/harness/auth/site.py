# SPDX-License-Identifier: Apache-2.0
"""A single broker or three nodes with a users file, a source of tokens, and a listener for each tenant."""

import contextlib

import yaml

from harness import V5
from harness.outputs.site import OutputSite
from harness.servers.provider import SECRET, token
from harness.sessions import UNAVAILABLE, asking
from harness.tenants import TENANTS, door

ALL = {"#": "readwrite"}


class UsersSite(OutputSite):
    """`users` has each user's other keys; its name is its password. `more` are other keys of the file."""

    def __init__(self, directory, size, users, program=None, **more):
        entries = {name: {"password": name, "acl": dict(ALL), **keys} for name, keys in users.items()}
        self.first_text = yaml.safe_dump({"password-hash": 0, "users": entries, **more})
        super().__init__(directory, size, program=program)
        for name in TENANTS[1:]:
            self.api().put(f"/api/v1/tenants/{name}")

    def file(self, place=0):
        return self.directory / str(place) / "users.yml"

    def settings_of(self, place):
        blocks, file = super().settings_of(place), self.file(place)
        secret, tokens = file.with_name("secret"), file.with_name("jwt.yml")
        if not file.exists():
            file.write_text(self.first_text)
            secret.write_text(SECRET)
            tokens.write_text(yaml.safe_dump({"secret-file": str(secret), "audience": [], "acl-mode": 0}))
        sources = [("tokens", "jwt", tokens), ("default", "file", file)]
        sources = [{"name": name, "datasource": kind, "conf-path": str(path)} for name, kind, path in sources]
        return blocks | {"auth": {"way": "username", "sources": sources}}

    def edit(self, change):
        """Calls `change` with the content of the first node's file, and writes that back."""
        change(content := yaml.safe_load(self.file().read_text()))
        (new := self.file().with_name("new.yml")).write_text(yaml.safe_dump(content))
        new.replace(self.file())
        self.nodes[0].reload()

    def attempt(self, place, user, client_id, tenant=None, *, by_token=False, **settings):
        """The connection of the first attempt that is not told to retry, with its `connack`. `user` None is anonymous."""
        login = user and {"username": user, "password": (token(sub=user) if by_token else user).encode()}

        def answered():
            wire = asking(door(self.nodes[place], tenant), V5, client_id, **login or {}, **settings)
            self.enter_context(contextlib.closing(wire)).connack = wire.receive()
            return wire.connack and wire.connack.reason != UNAVAILABLE and wire

        return self.until(answered, f"an answer for {client_id}")

    def log_in(self, *arguments, **settings):
        wire = self.attempt(*arguments, **settings)
        assert wire.connack.reason == 0, wire.connack
        return wire
