# SPDX-License-Identifier: Apache-2.0
"""A sink to PostgreSQL, which gets each acknowledged message once."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

from durability.soak.clients import Destination, Source
from durability.soak.features import Feature
from harness.servers.databases import Postgres
from harness.servers.sink_databases import Table
from harness.transport import LOOPBACK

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
        self._rows = Destination(soak, "the sink's table")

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
        if not self._rows.sources and self._connected.done():
            self._connected.result()
            for name, place, habits in (("pub-stored", 0, {"roams": True}), ("pub-stored-hops", 1, {"stay": 5})):
                self._rows.sources[name] = Source(soak, soak.testbed.places[place], "stored", name, RATE, **habits).join_late()

    def pending(self):
        """The table has no order, so the tally gets its rows by their numbers."""
        payloads = [bytes.fromhex(row["payload"][2:]) for row in self._table.rows()]
        self._rows.arrivals.clear()
        for payload in sorted(payloads, key=lambda payload: int(payload.split(b" ", 3)[2])):
            self._rows.note(payload, time.monotonic())
        return ()

    def check(self):
        if not self._rows.arrivals:
            self.soak.find("the sink has written nothing")
        # unlike a subscriber, it repeats no QoS 1 message by itself
        for key, moments in self._rows.arrivals.items():
            if len(moments) > 1 and key not in self._rows.sources[key[0]].repeated:
                self.soak.find(f"the sink's table has {key} {len(moments)} times")
        return f"{sum(map(len, self._rows.arrivals.values()))} rows of the sink"
