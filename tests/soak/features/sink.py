# SPDX-License-Identifier: Apache-2.0
"""A sink to PostgreSQL, which gets each acknowledged message once."""

import collections
import contextlib
from concurrent.futures import ThreadPoolExecutor

from auth.databases import Postgres
from harness.transport import LOOPBACK
from sinks.servers import Table
from soak.clients import Source
from soak.features import Feature

RATE = 6


class Remote(Postgres):
    """Also listens on `host`."""

    def __init__(self, host):
        self.host = host
        super().__init__()

    def initialise(self):
        super().initialise()
        with (self.directory / "data/pg_hba.conf").open("a") as rules:
            print("host all all samenet scram-sha-256", file=rules)

    def command(self):
        return [*super().command(), "-h", f"{LOOPBACK},{self.host}"]


class Sink(Feature):
    def __init__(self, soak):
        super().__init__(soak)
        testbed = soak.testbed
        with testbed.inside(testbed.services_place):
            server = testbed.enter_context(contextlib.closing(Remote(testbed.services_host)))
        self._table = Table(server, testbed.directory, "payload bytea")
        self._sources = []

    def settings(self):
        # a change makes the sink connect again at SIGHUP
        keys = {"host": self.soak.testbed.services_host, "topics": ["stored/#"], "timeout": self.soak.random.choice((5, 6))}
        return {"sinks": [self._table.sink({"payload": "payload"}, **keys)]}

    def begin(self):
        self._connected = self.soak.testbed.enter_context(ThreadPoolExecutor(1)).submit(self._await_connected)

    def _await_connected(self):
        while not any(of["state"] == "connected" and of["kind"] == "sink" for of in self._reports()):
            self.soak.testbed.sleep(0.2)

    def _reports(self):
        status, reports = self.soak.testbed.members[0].ask("/api/v1/bridges")
        return reports if status == 200 else []

    def tick(self, _now):
        soak = self.soak
        if not self._sources and self._connected.done():
            self._connected.result()
            for name, place, habits in (("pub-stored", 0, {"roams": True}), ("pub-stored-hops", 1, {"stay": 5})):
                self._sources.append(source := Source(soak, soak.testbed.places[place], "stored", name, RATE, **habits))
                soak.tally.senders[name], source.rate = source, RATE

    def _rows(self):
        heads = (bytes.fromhex(row["payload"][2:]).split(b" ", 3) for row in self._table.rows())
        return collections.Counter((name.decode(), int(qos), int(number)) for name, qos, number, _ in heads)

    def pending(self):
        missing = {key for source in self._sources for key in source.acknowledged} - self._rows().keys()
        return [f"the sink's table lacks {len(missing)} messages, such as {min(missing)}"] if missing else []

    def check(self):
        rows, sources = self._rows(), {source.name: source for source in self._sources}
        if not rows:
            self.soak.find("the sink has written nothing")
        for key, count in rows.items():
            source = sources[key[0]]
            if count > 1 and not (key in source.repeated if key[1] == 1 else source.may_have_been_refused(key)):
                self.soak.find(f"the sink's table has {key} {count} times")
        return f"{rows.total()} rows of the sink"
