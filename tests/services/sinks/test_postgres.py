# SPDX-License-Identifier: Apache-2.0
"""Rows in PostgreSQL: their values, bad messages, and databases that cannot take them now."""

import contextlib
import datetime
import json
import re
import time

import pytest

from harness import V5, V311, certificates, wire
from harness.backup import corqtt
from harness.outputs.sinks import flood, settings
from harness.servers.databases import LOGIN, PASSWORD, PgBouncer, Postgres
from harness.servers.redis import store_flags
from harness.servers.sink_databases import Table
from harness.transport import listener
from harness.waiting import until

NUMBER = {"n": "payload.n"}
HOSTILE = "'); DROP TABLE readings; --\t\\N\r\n\\.\n\"$1 ü"


def numbered(numbers):
    return [b'{"n": %d}' % number for number in numbers]


@pytest.mark.parametrize(("exact", "uuid"), [("numeric", "uuid"), ("json", "char(36)")], ids=["text", "binary"])
def test_each_source_fills_a_column_as_its_type_says(start, new_table, exact, uuid):
    columns = {
        "arrived timestamptz": "arrived",
        "topic text": "topic",
        "line int": "topic.2",
        "deep text": "topic.9",
        "whole text": "payload",
        "bytes bytea": "payload",
        "doc jsonb": "payload",
        f"exact {exact}": "payload.exact",
        "item smallint": 'payload."a.b".1',
        "part json": 'payload."a.b"',
        "small real": "payload.small",
        "wide float8": "payload.small",
        "negative bigint": "payload.negative",
        "is_on bool": "payload.state",
        "absent real": "payload.state.below",
        "iso timestamptz": "payload.iso",
        "epoch timestamptz": "payload.ms as epoch-ms",
        f"id {uuid}": "payload.id",
        "note text": "payload.note",
        "unit varchar(60)": "property.unit",
        "publisher text": "publisher",
        "tenant text": "tenant",
    }
    table = new_table(", ".join(columns))
    site = start(table.sink({name.split()[0]: source for name, source in columns.items()}))
    document = {"exact": 1 << 70, "a.b": [1, 21.0], "state": "ON", "iso": "2026-03-01T12:00:00+02:00", "ms": 1767323045250}
    document |= {"id": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "note": HOSTILE, "small": 1.5e-7, "negative": -(1 << 63)}
    payload, topic, before = json.dumps(document, indent=1), f"plant/7/{HOSTILE[:26]}\\", time.time()
    site.publish(topic, payload, client_id="it's me", block=wire.properties(user_property=("unit", HOSTILE)))
    site.drain()
    (row,) = table.rows()
    assert before - 0.001 < datetime.datetime.fromisoformat(row.pop("arrived")).timestamp() < time.time()
    expected = {"topic": topic, "line": 7, "deep": None, "whole": payload, "bytes": "\\x" + payload.encode().hex()}
    expected |= {"doc": document, "exact": 1 << 70, "item": 21, "part": [1, 21.0], "is_on": True, "absent": None}
    expected |= {"iso": "2026-03-01T10:00:00+00:00", "epoch": "2026-01-02T03:04:05.25+00:00", "id": document["id"]}
    expected |= {"small": 1.5e-7, "wide": 1.5e-7, "negative": -(1 << 63)}
    assert row == expected | {"note": HOSTILE, "unit": HOSTILE, "publisher": "it's me", "tenant": None}


@pytest.mark.full
def test_the_username_is_the_one_that_a_login_has_proved(start, new_table, tmp_path):
    users = {"password-hash": 0, "users": {"ann": {"password": "pw"}}, "acl": {"#": 3}}
    (file := tmp_path / "users.yml").write_text(json.dumps(users))
    table = new_table("n int, who text")
    site = start(
        table.sink(NUMBER | {"who": "username"}),
        more={"auth": {"way": "username", "datasource": "file", "conf-path": str(file)}},
        listeners=[("tcp", listener("tcp") | more) for more in ({}, {"auth": "anonymous"})],
    )
    checked, unchecked = site.broker.endpoints
    ann, _ = wire.opened(checked, V311, username="ann", password=b"pw", will=wire.will_of(V311, "plant/a", b'{"n": 2}'))
    ann.publish("plant/a", b'{"n": 1}', qos=1)
    ann.publish("$delayed/0/plant/a", b'{"n": 4}', qos=1)
    ann.reset()
    # the properties in which a stamp has the name
    forged = wire.properties(("payload_format", 0), ("user_property", ("", "ann")), ("user_property", ("corqtt-username", "ann")))
    with contextlib.closing(wire.opened(unchecked, V5, username="ann")[0]) as other:
        other.publish("plant/a", b'{"n": 3}', qos=1, block=forged)
        other.publish("$delayed/0/plant/a", b'{"n": 5}', qos=1, block=forged)
    rows = until(lambda: table.rows("n, who", "ORDER BY n"), lambda rows: len(rows) == 5, "five rows")
    assert [row["who"] for row in rows] == ["ann", "ann", None, "ann", None]


def test_a_plain_payload_is_a_value(start, new_table):
    table = new_table("whole real, member real")
    site = start(table.sink({"whole": "payload", "member": "payload.value"}))
    flood(site.broker, [b"21.5", b" -3\r\n", b"true", b"ON", b"OFF"])
    site.drain()
    assert table.rows() == [{"whole": value, "member": value} for value in (21.5, -3, 1, 1, 0)]


def test_check_prints_the_default_layout_which_takes_every_message_from_a_locked_down_user(start, new_table, tmp_path):
    table = new_table()
    table.server.sql(f"REVOKE CREATE ON SCHEMA {table.schema} FROM {LOGIN}")
    (tmp_path / "check.yml").write_text(settings(table.sink()))
    readings, progress = re.findall(r"CREATE TABLE .*;", corqtt("--check", "--conf", tmp_path / "check.yml").decode())
    site = start(table.sink())
    payloads = [b"21.5", b"", b"a\0b", b"\xff"]
    flood(site.broker, payloads, qos=0)
    site.await_problem("does not exist; create it")
    table.create(readings)
    site.await_problem(progress)
    table.server.sql(progress)
    site.await_problem("permission denied")
    table.server.sql(f"GRANT INSERT, UPDATE ON {table.schema}.corqtt_sink_progress TO {LOGIN}")
    site.drain()
    stored = [(row["payload"], row["binary_payload"]) for row in table.rows()]
    assert stored == [("21.5", None), ("", None), (None, "\\x610062"), (None, "\\xff")]


@pytest.fixture(params=["direct", "pgbouncer"])
def port(request, postgres):
    if request.param == "direct":
        yield postgres.port
    else:
        with contextlib.closing(PgBouncer(postgres, "transaction", size=1)) as bouncer:
            yield bouncer.port
            assert bouncer.sql("SHOW statement_timeout; SELECT count(*) FROM pg_prepared_statements").split() == ["0", "0"]


def test_a_bad_message_costs_only_itself(start, new_table, port):
    table = new_table()
    table.server.sql(f"CREATE TABLE {table.schema}.kinds (kind text PRIMARY KEY)")
    kind = f"kind text REFERENCES {table.schema}.kinds DEFERRABLE INITIALLY DEFERRED"
    table.create(f"CREATE TABLE {table.name} (n int NOT NULL UNIQUE CHECK (n >= 0), note varchar(40), doc jsonb, {kind})")
    site = start(table.sink({name: f"payload.{name}" for name in ("n", "note", "doc", "kind")}, port=port))
    bad = {
        b'{"n": 1': "not JSON",
        b"warm": "no JSON object",
        b'{"n": "warm"}': "column n",
        b'{"n": 1e10}': "range",
        b'{"n": 9001, "note": "\\u0000"}': "NUL",
        b'{"n": 9002, "note": "\xff"}': "not UTF-8",
        b'{"n": -1}': "check constraint",
        b'{"n": 0}': "unique constraint",
        b"{}": "not-null",
        b'{"n": 9003, "doc": ["\\u0000"]}': "Unicode",
        b'{"n": 9004, "kind": "other"}': "foreign key",
        b'{"n": 9005, "note": "\\nCOPY readings, line 1, column note: that is too long"}': "too long",
    }
    messages = numbered(range(6000))
    for at, payload in enumerate([*bad] * 5):
        messages.insert(100 * at + at % 7 + 1, payload)
    flood(site.broker, [*messages, b'{"n": -2}', b'{"n": -3}', b'{"n": 6000}'])
    site.drain()
    assert [row["n"] for row in table.rows("n", "ORDER BY n")] == list(range(6001))
    site.await_reasons([*bad.items()] * 5 + [(b'{"n": %d}' % n, "check constraint") for n in (-2, -3)])
    report = until(site.report, lambda report: report["out"]["messages"] == 6001, "the rows are counted")
    assert (report["failures"], report["out"]["skipped"]["refused"]) == (0, 62)


def test_a_dead_letter_is_sent_again_with_its_stamp(start, new_table):
    table = new_table("n int CONSTRAINT small CHECK (n < 10), at timestamptz, publisher text")
    site = start(table.sink(NUMBER | {"at": "arrived", "publisher": "publisher"}))
    site.publish("plant/a", '{"n": 11}', client_id="first")
    site.publish("plant/a", '{"n": 1}', client_id="second")
    site.drain()
    assert "violates check constraint" in site.resend()["error"]
    table.server.sql(f"ALTER TABLE {table.name} DROP CONSTRAINT small")
    assert (site.resend()["sent"], site.letters()) == (1, [])
    assert table.rows("n, publisher", "ORDER BY at") == [{"n": 11, "publisher": "first"}, {"n": 1, "publisher": "second"}]


def test_messages_wait_while_no_message_would_fit(start, new_table, tmp_path):
    table = new_table("other int NOT NULL")
    table.password_file.write_text("wrong")
    site = start(table.sink(NUMBER), arguments=store_flags("fjall", tmp_path / "store"))
    site.publish("plant/a", '{"n": 1}', qos=0, block=wire.properties(message_expiry=1))
    site.await_problem("password authentication failed")
    table.password_file.write_bytes(b"\xef\xbb\xbf" + PASSWORD.encode() + b"\r\n")
    site.await_problem("has no column n")
    table.server.sql(f"ALTER TABLE {table.name} ADD n int")
    site.await_problem("other of")
    table.server.sql(f"ALTER TABLE {table.name} DROP other")
    site.drain()
    table.server.sql(f"ALTER TABLE {table.name} ALTER n TYPE real")
    site.publish("plant/a", '{"n": 2.5}')
    site.drain()
    assert (table.rows(), site.letters()) == ([{"n": 1}, {"n": 2.5}], [])
    assert PASSWORD not in site.broker.log_tail(1000)


def test_a_locked_table_is_a_timeout_and_no_loss(start, new_table):
    table = new_table("n int")
    site = start(table.sink(NUMBER, timeout="1s"))
    site.await_connected()
    with table.server.locked(table.name):
        site.publish("plant/a", '{"n": 1}')
        site.await_problem("raise timeout")
    site.drain()
    assert table.rows() == [{"n": 1}]


def test_tls_verifies_the_database_if_an_authority_is_named(start, tmp_path):
    authority, stranger = certificates.authority(), certificates.Authority(tmp_path, "a stranger", "stranger")
    with contextlib.closing(Postgres()) as server:
        table = Table(server, tmp_path, "n int")
        site = start(table.sink(NUMBER, query="?sslmode=require"))
        site.publish("plant/a", '{"n": 1}')
        site.await_problem("does not support TLS")
        site.reload(table.sink(NUMBER, tls={"ca-cert": str(stranger.file("stranger.pem"))}))
        server.use_certificate(authority.file("server.pem"), authority.file("server.key"))
        site.await_problem("invalid peer certificate")
        assert table.rows() == []
        site.reload(table.sink(NUMBER, query=f"?sslmode=verify-full&sslrootcert={authority.file('ca.pem')}"))
        site.drain()
        assert table.rows() == [{"n": 1}]
        assert server.sql(f"SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = '{LOGIN}'") == "t\n"


def test_large_messages_cross_32_shards(start, new_table, tmp_path):
    table = new_table("bytes bytea")
    more = {"mqtt": {"options": {"capabilities": {"maximum-packet-size": "16MiB", "maximum-qos": 0}}}}
    site = start(table.sink({"bytes": "payload"}), more=more, shards=32, arguments=store_flags("redb", tmp_path / "store"))
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(wire.opened(site.broker, V5)[0])) for _ in range(200)]
        for number, client in enumerate(clients):
            client.publish("plant/a", bytes(number if number % 50 else 6 << 20))
        until(table.count, lambda count: count == 200, "all rows")
    sizes = sorted(row["length"] for row in table.rows("length(bytes)"))
    assert sizes == [number for number in range(200) if number % 50] + [6 << 20] * 4


def test_a_value_that_its_type_cannot_read_costs_only_itself(start, new_table):
    table = new_table("words tsquery")
    site = start(table.sink({"words": "payload"}))
    flood(site.broker, [b"a", b"a b", b"c"])
    site.drain()
    assert (table.rows(), len(site.letters())) == ([{"words": "'a'"}, {"words": "'c'"}], 1)
