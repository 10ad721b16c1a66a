# SPDX-License-Identifier: Apache-2.0
"""A cluster whose nodes each have a users file."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

from harness import V5, Deadline, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, SOURCE
from harness.auth.sources import passwd
from harness.backup import url
from harness.cluster import Cluster
from harness.ctl import Ctl
from harness.faults.keeping import READY_SECONDS
from harness.login import bearer, dashboard_command
from harness.sessions import UNAVAILABLE, asking
from harness.waiting import await_fact

USERS, ROLES = "/api/v1/auth/users", "/api/v1/auth/roles"


class Nodes:
    """`users` maps names to passwords. `count` nodes start, and one more can join. `stored`: they have run in `directory`."""

    def __init__(self, directory, users, count=3, *, stored=False, kind=Cluster):
        self._directory = directory
        self._token = dashboard_command("token", directory / "tokens", unique("test"), "--role=admin")
        for name, password in users.items():
            self.passwd(0, name, "--acl=#=3", password=password)
        self.first_text = self.file(0).read_text()
        self.cluster = kind(0, places=count + 1, directory=directory, at_once=not stored)
        try:
            if stored:
                # no node is up before it has found a majority
                with ThreadPoolExecutor(count) as pool:
                    self.cluster.nodes.extend(pool.map(self.spawn, range(count)))
                self.cluster.await_ready(seconds=READY_SECONDS)
            while len(self.cluster.nodes) < count:
                self.join(self.first_text)
            self.cluster.await_votes()
        except BaseException:
            self.close()
            raise

    def __getitem__(self, place):
        return self.cluster.nodes[place]

    def file(self, place):
        folder = self._directory / f"users{place}"
        folder.mkdir(exist_ok=True)
        return folder / "users.yml"

    def spawn(self, place, **settings):
        auth = {"way": 1, "datasource": "file", "conf-path": str(self.file(place))}
        more = {"auth": auth, "dashboard": {"tokens-file": str(self._directory / "tokens")}}
        return self.cluster.spawn(place, more=more, **settings)

    def join(self, text):
        place = len(self.cluster.nodes)
        self.file(place).write_text(text)
        self.cluster.nodes.append(self.spawn(place))
        self.cluster.await_ready(place)

    def start_again(self, place):
        self.cluster.nodes[place] = self.spawn(place)
        self.cluster.await_ready(place)

    def api(self, place=0):
        return bearer(self[place], self._token)

    def ctl(self, place):
        (token_file := self._directory / "token").write_text(self._token)
        return Ctl(self._directory, url(self[place]), "--token-file", token_file)

    def passwd(self, place, *arguments, **options):
        done = passwd(self.file(place), *arguments, **options)
        assert done.returncode == 0, done.stderr

    def reload(self, place):
        mark = self[place].log_mark()
        self[place].reload()
        assert "read again" in self[place].await_line(SOURCE, "of=auth", since=mark)

    def connect(self, place, name, password, client_id, **settings):
        """The connection and CONNACK of the first attempt that is not told to retry."""
        deadline = Deadline("a definite answer")
        while True:
            wire = asking(self[place], V5, client_id, username=name, password=password.encode(), **settings)
            if (connack := wire.receive()) is not None and connack.reason != UNAVAILABLE:
                return wire, connack
            wire.close()
            deadline.pause()

    def admits(self, place, name, password):
        wire, connack = self.connect(place, name, password, unique("c"), clean=True, block=None)
        with contextlib.closing(wire):
            assert connack.reason in (ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED), connack
            return connack.reason == ACCEPTED

    def writable(self, place, name, password, topics):
        """Those of the topics to which the user may publish; None if the login is refused."""
        wire, connack = self.connect(place, name, password, unique("c"), clean=True, block=None)
        with contextlib.closing(wire):
            if connack.reason != ACCEPTED:
                return None
            return [topic for topic in topics if wire.publish(topic, qos=1).reason != NOT_AUTHORIZED]

    def await_all(self, name, password, *, admit):
        for place in range(len(self.cluster.nodes)):
            self.await_one(place, name, password, admit=admit)

    def await_one(self, place, name, password, *, admit):
        await_fact(lambda: self.admits(place, name, password) == admit, f"node{place + 1} agrees on {name}")

    def close(self):
        self.cluster.kill()
