# SPDX-License-Identifier: Apache-2.0
"""Arrays, last values, conditions, names from messages, line protocol, and retained messages."""

import contextlib
import json

import pytest

from harness import V5, V311, wire
from harness.backup import operator, url
from harness.bridges.brokers import bridge, rule
from harness.ctl import Ctl
from harness.outputs.sinks import flood
from harness.servers.databases import LOGIN
from harness.servers.relay import Relay
from harness.tenants import door, listeners
from harness.waiting import until

HOSTILE = "'); DROP TABLE readings; --\t\\N\r\n\\.\n\"$1 ü"


def send(site, *documents, topic="plant/a"):
    flood(site.broker, [each if isinstance(each, bytes) else json.dumps(each).encode() for each in documents], topic)
    site.drain()


def tuples(rows):
    return [tuple(row.values()) for row in rows]


def test_the_rows_of_a_message_are_written_together_or_not_at_all(start, new_table):
    table = new_table("id text, n int CHECK (n >= 0), site text")
    site = start(table.sink({"id": "item.id", "n": "item.v", "site": "payload.data.site"}, each="payload.data.values"))

    def message(name, *numbers):
        return {"data": {"site": name, "values": [{"id": HOSTILE, "v": number} for number in numbers]}}

    others = [message("none"), {"data": {}}, {"data": {"values": 5}}]
    send(site, message("a", 1, 2), message("b", 3, -4, 5), message("c", 6, "warm"), *others, message("d", *range(7, 20_000)))
    assert tuples(table.rows("*", "ORDER BY n")) == [(HOSTILE, n, "a" if n < 3 else "d") for n in (1, 2, *range(7, 20_000))]
    reasons = sorted(letter["reason"] for letter in site.letters())
    assert [reason[:14] for reason in reasons] == ['each: "5" is n', "item 1: column", "new row for re"]
    until(site.report, lambda report: report["out"]["skipped"]["no-rule"] == 2, "the empty ones are counted")


def test_senml_has_its_base_name_and_time(start, new_table):
    table = new_table("name text, time timestamptz, unit text, value float8")
    site = start(table.sink({"name": "item.n", "time": "item.t as epoch-s", "unit": "item.u", "value": "item.v"}, each="senml"))
    send(site, [{"bn": "urn:dev:7:", "bt": 1782900000.5, "bu": "A", "n": "i", "v": 1.2}, {"n": "u", "t": -5, "u": "V", "v": 230}])
    expected = [("urn:dev:7:i", "2026-07-01T10:00:00.5+00:00", "A", 1.2), ("urn:dev:7:u", "2026-07-01T09:59:55.5+00:00", "V", 230)]
    assert tuples(table.rows()) == expected


def test_items_are_points_of_their_own(start, measurement):
    site = start(measurement.sink(each="payload", tags={"id": "item.id"}))
    send(site, [{"id": "a", "v": 1}, {"id": "b", "v": 2}, {"id": "a", "v": 3}, 4, 5])
    points = sorted((point.get("v") or point["value"], point.get("id"), point.get("item_index")) for point in measurement.rows())
    assert points == [(1, "a", None), (2, "b", None), (3, "a", "2"), (4, None, None), (5, None, "4")]


@pytest.mark.parametrize(("keys", "kept"), [({"keep-last-by": "time"}, ["latest", "as late"]), ({}, ["first", "other"])])
def test_an_upsert_keeps_the_last_by_time_or_the_first(start, new_table, keys, kept):
    table = new_table("id int, time timestamptz, note varchar(40), doc jsonb, list int[]")
    columns = {name: f"payload.{name}" for name in ("id", "note", "doc", "list")} | {"time": "payload.t as epoch-s"}
    site = start(table.sink(columns, postgresql={"unique": ["id"], **keys}))
    site.await_problem("create a unique index")
    rows = [
        (1, 5, "first"),
        (1, 9, "latest"),
        (2, 1, "other"),
        (1, 7, "late"),
        (3, 1, "x" * 41),
        (2, 1, "as late"),
        (4, 1, HOSTILE),
    ]
    flood(
        site.broker, [json.dumps({"id": id_, "t": t, "note": note, "doc": {"a": 1}, "list": [t]}).encode() for id_, t, note in rows]
    )
    table.server.sql(f"CREATE UNIQUE INDEX ON {table.name} (id); GRANT SELECT, UPDATE ON {table.name} TO {LOGIN}")
    site.drain()
    send(site, {"id": 1, "t": 8, "note": "out of order"}, *[{"note": "no key"}] * 20)
    assert [row["note"] for row in table.rows("*", "ORDER BY id")] == [*kept, HOSTILE, *["no key"] * 20]
    assert tuples(table.rows("doc, list", "WHERE id = 4")) == [({"a": 1}, [1])]
    assert ["too long" in letter["reason"] for letter in site.letters()] == [True]


def test_an_ignored_repeat_proves_nothing_about_a_broken_table(start, new_table):
    table = new_table("n int PRIMARY KEY")
    table.server.sql(
        f"INSERT INTO {table.name} VALUES (0); GRANT SELECT ON {table.name} TO {LOGIN};"
        f"CREATE FUNCTION {table.schema}.audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit VALUES (1); END';"
        f"CREATE TRIGGER audit AFTER INSERT ON {table.name} FOR EACH ROW EXECUTE FUNCTION {table.schema}.audit()"
    )
    site = start(table.sink({"n": "payload"}, postgresql={"unique": ["n"]}))
    flood(site.broker, [b"%d" % number for number in (*range(1, 31), 0)])
    site.await_problem("audit")
    table.server.sql(f"DROP TRIGGER audit ON {table.name}")
    site.drain()
    assert (table.count(), site.letters()) == (31, [])


def test_fields_of_one_name_do_not_overwrite_each_other(start, measurement):
    site = start(measurement.sink(fields={"rssi": "payload.radio"}, **{"fields-from": "payload.data"}))
    send(site, {"radio": -80, "data": {"rssi": -1, "a": {"b": 1}, "a_b": 2}})
    expected = {"time": 0, "topic": "plant/a", "rssi": -80, "payload_rssi": -1, "a_b": 1, "payload_a_b": 2}
    assert [point | {"time": 0} for point in measurement.rows()] == [expected]


def test_only_some_messages_and_items_are_written(start, new_table):
    table = new_table("n int, level text, site text")
    only = {"has": ["payload.values", "item.v"], "equals": {"payload.type": ["up", "a, b"], "payload.port": 1, "item.ok": True}}
    site = start(table.sink({"n": "item.v", "level": "topic.-1", "site": "constant.Hall 1"}, each="payload.values", only=only))
    items = [{"v": 1, "ok": True}, {"v": 2, "ok": False}, {"ok": True}]
    documents = [{"type": kind, "port": port, "values": items} for kind, port in (("up", 1), ("a, b", 1.0), ("a", 1), ("up", 2))]
    send(site, *documents, {"type": "up", "port": 1}, b"online", b"\xff", topic="plant/a/last")
    assert (tuples(table.rows()), site.letters()) == ([(1, "last", "Hall 1")] * 2, [])
    until(site.report, lambda report: report["out"]["skipped"]["no-rule"] == 5, "the others are counted")


def test_json_that_only_cannot_read_is_a_dead_letter(start, new_table):
    table = new_table("n real")
    site = start(table.sink({"n": "payload.n"}, only={"has": ["payload.n"], "equals": {"topic.2": "a"}}))
    broken = [b'{"n": 1, "m": NaN}', b'{"n": 2, "unit": "\xb0C"}', b'{"n": 3}\0']
    send(site, *broken, b"online", {"m": 1}, {"n": 4})
    send(site, *broken, topic="plant/unwanted")
    assert tuples(table.rows()) == [(4,)]
    reasons = [letter["reason"].split(":")[0] for letter in site.letters()]
    assert reasons == [f"the payload is not {what}" for what in ("JSON", "UTF-8", "JSON")]
    assert site.report()["out"]["skipped"]["no-rule"] == 5


def test_a_time_with_an_exponent_is_exact(start, new_table):
    table = new_table("time timestamptz")
    site = start(table.sink({"time": "item.t as epoch-s"}, each="senml"))
    send(site, b'[{"bt": 1.276020076001e+09, "v": 1}, {"t": -5e-3, "v": 1}]')
    assert tuples(table.rows()) == [("2010-06-08T18:01:16.001+00:00",), ("2010-06-08T18:01:15.996+00:00",)]


def test_the_measurement_and_the_field_are_named_by_the_topic(start, measurement):
    site = start(measurement.sink(more={"measurement": "topic.2"}, tags={"site": "constant.hall"}, **{"field-name": "topic.-1"}))
    for topic in (f"plant/{measurement.name}/a b=1,c", "plant//x", f"plant/{measurement.name}/"):
        send(site, b"21.5", topic=topic)
    assert [point | {"time": 0} for point in measurement.rows()] == [{"time": 0, "site": "hall", "a b=1,c": 21.5}]
    assert [letter["reason"] for letter in site.letters()] == [
        "measurement: the message has none",
        "field-name: the message has none",
    ]


def test_line_protocol_is_checked_and_cannot_set_the_tenant(start, measurement):
    sink = measurement.sink(more={"line-protocol": True}, tenant="*")
    del sink["influxdb"]["measurement"]
    site, name = start(sink, listeners=listeners()), measurement.name
    site.api.put("/api/v1/tenants/acme", {})
    good = f'# note\r\n{name},tenant=bolt,room=a\\ b n=1i,s="x\\"y" 5\r\n\r\n{name} f=1.5,on=t\n{name} f=2'
    site.publish("plant/a", good, to=door(site.broker, "acme"))
    for payload in (f'{name} tenant="acme"', f"{name} n=1i 6\n{name}", f"{name} f=1e999", f"{name},tenant=acme n=2i 7"):
        site.publish("plant/a", payload)
    site.drain()
    first, second, *untimed = measurement.rows()
    last, again = sorted(untimed, key=lambda point: point["f"])
    assert (again["f"], again["item_index"]) == (2, "2")
    assert (first, second) == ({"time": 5, "tenant": "acme", "room": "a b", "n": 1, "s": 'x"y'}, {"time": 7, "n": 2})
    assert (last.pop("time") > 10**18, last) == (True, {"tenant": "acme", "f": 1.5, "on": True})
    assert [letter["reason"][:6] for letter in site.letters()] == ["line 1", "line 2", "line 1"]


def test_dates_arrays_and_switches_are_stored_as_they_are_meant(start, new_table, tmp_path):
    table = new_table("day date, reals real[], texts text[], id uuid, short char(2), times timestamptz[]")
    states = new_table()
    states.create(f"CREATE TYPE {states.name}_t AS ENUM ('ON'); CREATE TABLE {states.name} (a text, b {states.name}_t, c bool)")
    columns = {name: f"payload.{name}" for name in ("day", "reals", "texts", "id", "short", "times")}
    others = states.sink(dict.fromkeys("abc", "payload.value"), name="states", topics=["state"])
    site = start(table.sink(columns, **{"time-zone": "Europe/Berlin"}), others)
    document = {"day": "2026-03-15", "reals": [[1.5, None], [2, 3]], "texts": [HOSTILE, "NULL", ""], "id": None, "short": None}
    document["times"], local = ["2026-06-30T22:30:00+00:00"], {"times": ["2026-07-01T00:30:00"]}
    site.publish("state", "ON")
    send(site, document | local, {"day": "2026-03-15T00:30:00", "reals": "{1}"})
    assert table.rows() == [document, dict.fromkeys(document) | {"day": "2026-03-15", "reals": [1]}]
    until(lambda: tuples(states.rows()), [("ON", "ON", True)].__eq__, "the switch")
    ctl = Ctl(tmp_path, url(site.broker), "--token-file", operator().token_file)
    ctl.run("sinks", "try", "readings", "plant/a", json.dumps(document))
    for wrong, words in (({"id": "7"}, "uuid"), ({"reals": ["warm"]}, "reals"), ({"short": "abc"}, "too long")):
        assert words in ctl.run("sinks", "try", "readings", "plant/a", json.dumps(wrong), status=1).stderr


def test_clearing_a_retained_message_gives_no_row(start, new_table):
    table = new_table("n real")
    site = start(table.sink({"n": "payload"}))
    for payload in ("1", ""):
        site.publish("plant/a", payload, retain=True)
    site.drain()
    assert (table.rows(), site.letters()) == ([{"n": 1}], [])
    assert site.report()["out"]["skipped"]["no-rule"] == 1


@pytest.mark.parametrize("version", [V5, V311])
def test_a_bridge_that_reconnects_repeats_no_retained_reading(start, spawn, new_table, version):
    table, remote = new_table("n int"), spawn()
    with contextlib.closing(Relay(remote.port)) as relay, contextlib.closing(wire.opened(remote, V5)[0]) as sensor:
        block = bridge(relay.port, rule("plant/#", "in"), version=version, clean_session=True, keepalive="1s")
        site = start(table.sink({"n": "payload"}), more={"mqtt": {"bridges": [block]}})
        site.await_connected()
        until(lambda: site.report("hub")["state"], "connected".__eq__, "the bridge is connected")
        sensor.publish("plant/a", b"1", qos=1, retain=True)
        for count in range(1, 4):
            until(lambda: site.report("hub")["in"]["messages"], count.__eq__, "the reading has crossed")
            relay.lose_connections("closed")
        until(lambda: site.report("hub")["in"]["messages"], (4).__eq__, "the reading has crossed")
        for payload in (b"1", b"2"):
            sensor.publish("plant/a", payload, qos=1, retain=True)
        until(lambda: tuples(table.rows()), [(1,), (1,), (2,)].__eq__, "one row for each reading")
        assert site.report()["out"]["skipped"]["duplicate"] == 3


def test_no_member_of_a_payload_passes_for_a_tag(start, measurement):
    site = start(measurement.sink(tenant="*"), listeners=listeners())
    site.api.put("/api/v1/tenants/acme", {})
    site.publish("plant/a", '{"v": 1, "tenant": "bolt"}', to=door(site.broker, "acme"))
    site.drain()
    [point] = measurement.rows()
    assert (point["tenant"], point["payload_tenant"]) == ("acme", "bolt")


def test_a_sink_that_mixes_tenants_is_warned_of(start, measurement):
    site = start(measurement.sink(tenant="*", tags={"device": "topic.2"}))
    site.broker.await_line("WARN", "one tenant's values can replace another's")
