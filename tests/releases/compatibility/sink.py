# SPDX-License-Identifier: Apache-2.0
"""A sink to PostgreSQL: its queue with stamps, in a store and in a backup; its dead letters; and its row of progress.

The database already has a part of the queue, as after a crash between a commit and its acknowledgement.
Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

from harness.backup import corqtt, operator
from harness.broker import SpawnedBroker
from harness.outputs.sinks import SinkBroker, settings
from harness.ports import free_ports
from harness.releases.archives import BEFORE_0_7
from harness.servers.databases import LOGIN, Postgres
from harness.servers.redis import store_flags
from harness.servers.sink_databases import Table
from harness.tenants import TENANTS, door, listeners
from harness.wire import properties

ARCHIVE = "sinks.tar.xz"
# The release's row of progress, and the time of arrival that it gives each message.
DATABASE = "database.json"
COLUMNS = "at timestamptz, topic text, publisher text, tenant text, unit text, value int"
SOURCES = {name: name for name in ("topic", "publisher", "tenant")} | {"at": "arrived", "unit": "property.unit", "value": "payload"}
# The tenant of each message, by its payload. A check constraint has refused the negative ones.
REFUSED = {-3: None, -2: "acme", -1: "bolt"}
WRITTEN = {1: None, 2: "acme"}
QUEUED = {3: None, 4: "acme", 5: "bolt"}


@contextlib.contextmanager
def running(store: Path, table: Table, *, is_reachable: bool = True) -> Iterator[SinkBroker]:
    """The broker is killed at the end."""
    sink = table.sink(SOURCES, tenant="*", port=None if is_reachable else free_ports(1)[0])
    flags = [*store_flags("fjall", store), "--node-name=single"]
    broker = SpawnedBroker(conf=settings(sink), listeners=listeners(), arguments=flags, shards=2, level="info")
    try:
        yield SinkBroker(broker)
    finally:
        broker.kill()


def publish(site: SinkBroker, messages: dict[int, str | None]) -> None:
    block = properties(("user_property", ("unit", "°C")))
    for value, tenant in messages.items():
        to = door(site.broker, tenant)
        assert site.publish(f"plant/{value}", str(value), f"sensor{value}", qos=1 + value % 2, to=to, block=block).reason == 0


def write(folder: Path) -> None:
    folder.mkdir()
    store, copy = folder / "store", folder / "copy"
    with contextlib.closing(Postgres()) as server:
        table = Table(server, folder.parent, f"{COLUMNS} CONSTRAINT positive CHECK (value > 0)")

        @contextlib.contextmanager
        def drained_copy() -> Iterator[SinkBroker]:
            with running(shutil.copytree(store, copy), table) as site:
                site.drain()
                yield site
            shutil.rmtree(copy)

        with running(store, table) as site:
            for name in TENANTS[1:]:
                site.api.put(f"/api/v1/tenants/{name}")
            site.await_connected()
            # A sink gives up a message only once the database has accepted a later one.
            publish(site, REFUSED | {99: None})
            site.drain()
            server.sql(f"DELETE FROM {table.name}")
            # A clean stop, so that no letter is stored twice.
            site.broker.stop()
        with running(store, table, is_reachable=False) as site:
            publish(site, WRITTEN)
        with drained_copy():
            progress = server.sql(f"SELECT row_to_json(p) FROM {table.schema}.corqtt_sink_progress p")
        with running(store, table, is_reachable=False) as site:
            publish(site, QUEUED)
            operator().back_up(site.broker, folder / "backup")
        server.sql(f"ALTER TABLE {table.name} DROP CONSTRAINT positive")
        with drained_copy() as site:
            site.resend()
        times = {row["value"]: row["at"] for row in table.rows()}
    (folder / DATABASE).write_text(json.dumps({"progress": progress.strip(), "times": times}))


def table_with_progress(folder: Path, server: Postgres) -> Table:
    """An empty table, so that a message of `WRITTEN` shows if it is written again."""
    table, row = Table(server, folder, COLUMNS), json.loads((folder / DATABASE).read_text())["progress"]
    name = f"{table.schema}.corqtt_sink_progress"
    server.sql(
        f"CREATE TABLE {name} (sink text PRIMARY KEY, batch bigint NOT NULL, written bytea NOT NULL);"
        f"INSERT INTO {name} SELECT * FROM json_populate_record(NULL::{name}, '{row}');"
        f"GRANT SELECT, INSERT, UPDATE ON {name} TO {LOGIN}"
    )
    return table


def assert_rows(folder: Path, table: Table, messages: dict[int, str | None]) -> None:
    times = json.loads((folder / DATABASE).read_text())["times"]
    expected = [(times[str(value)], f"plant/{value}", f"sensor{value}", of, "°C", value) for value, of in sorted(messages.items())]
    assert [tuple(row.values()) for row in table.rows("*", "ORDER BY value")] == expected


def verify_store(folder: Path, server: Postgres) -> None:
    table = table_with_progress(folder, server)
    with running(folder / "store", table) as site:
        site.drain()
        assert_rows(folder, table, QUEUED)
        assert [int(letter["payload"]) for letter in site.letters()] == list(REFUSED)
        assert all("positive" in letter["reason"] for letter in site.letters())
        # Only the namespace in a letter ties it to its tenant.
        site.api.delete("/api/v1/tenants/bolt")
        assert site.resend()["sent"] == 2
        assert_rows(folder, table, QUEUED | {value: tenant for value, tenant in REFUSED.items() if tenant != "bolt"})


def verify_backup(release: Path, folder: Path, server: Postgres) -> None:
    """The database is new, so it gets the whole queue."""
    corqtt("restore", folder / "backup", *store_flags("fjall", folder / "restored"), "--node-name=single")
    table = Table(server, folder, COLUMNS)
    with running(folder / "restored", table) as site:
        site.drain()
        assert_rows(folder, table, WRITTEN | QUEUED)
        if release not in BEFORE_0_7:
            assert site.resend()["sent"] == len(REFUSED)
            assert_rows(folder, table, REFUSED | WRITTEN | QUEUED)
