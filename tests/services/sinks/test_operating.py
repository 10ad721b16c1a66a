# SPDX-License-Identifier: Apache-2.0
"""Which messages a sink gets, who can see its copies, and what an operator does with it."""

import contextlib

import pytest

from harness import V5, wire
from harness.backup import corqtt, operator, url
from harness.ctl import Ctl
from harness.outputs.sinks import settings
from harness.tenants import TENANTS, door, listeners, received
from harness.waiting import until

WHO = {"topic": "topic", "payload": "payload", "publisher": "publisher", "tenant": "tenant"}


@pytest.fixture
def table(new_table):
    return new_table(", ".join(f"{name} text" for name in WHO))


def await_rows(table, *expected):
    until(lambda: [tuple(row.values()) for row in table.rows("*", "ORDER BY payload")], [*expected].__eq__, f"the rows {expected}")


def test_a_reload_adds_changes_and_removes_a_sink_which_gets_no_retained_message(start, table):
    site = start()
    site.publish("plant/a", "0", retain=True)
    site.reload(table.sink(WHO, topics=["plant/a", "plant/+"]))
    assert site.publish("plant/a", "1", retain=True).reason == 0
    site.api.post("/api/v1/mqtt/message", {"topic_name": "plant/api", "payload": "2"})
    wire.opened(site.broker, V5, "mortal", will=wire.will_of(V5, "plant/will", b"3"))[0].reset()
    rows = [("plant/a", "1", "sensor", None), ("plant/api", "2", None, None), ("plant/will", "3", "mortal", None)]
    await_rows(table, *rows)
    site.reload(table.sink(WHO, topics=["other"]))
    assert site.publish("plant/a", "4").reason == 0x10
    site.publish("other", "5")
    await_rows(table, *rows, ("other", "5", "sensor", None))
    until(lambda: site.broker.metric("corqtt_mqtt_bridge_connected", bridge="readings"), (1).__eq__, "the metric")
    site.reload()
    assert (site.api.get("/api/v1/bridges"), site.publish("other", "6").reason) == ([], 0x10)


def test_clients_can_neither_see_nor_forge_a_stamp(start, table):
    site = start(table.sink(WHO))
    with contextlib.closing(wire.opened(site.broker, V5)[0]) as watcher:
        for topic_filter in ("#", "$tenants/#", "$tenants/$sinks/readings", "$sinks/#"):
            watcher.subscribe(topic_filter, 1)
        forged = {"correlation_data": b"\1" + bytes(24), "content_type": "acme", "user_property": ("plant/other", "boss")}
        for payload in ("1", "2"):
            site.publish("plant/a", payload, block=wire.properties(**forged))
        site.publish("$tenants/$sinks/readings", "3", block=wire.properties(**forged))
        site.publish("plant/b", "4")
        seen = [watcher.expect_message() for _ in range(4)]
        assert [(message.payload, bool(message.properties)) for message in seen] == [(b"%d" % n, n < 4) for n in range(1, 5)]
        assert received(watcher) == []
    await_rows(table, ("plant/a", "1", "sensor", None), ("plant/a", "2", "sensor", None), ("plant/b", "4", "sensor", None))
    with contextlib.closing(wire.Wire(site.broker, V5)) as impostor:
        impostor.send(wire.connect(V5, site.report()["session"]))
        assert impostor.expect(wire.CONNACK).reason >= 0x80


@pytest.mark.parametrize(("tenant", "expected"), [(None, [None]), ("acme", ["acme"]), ("*", TENANTS)])
def test_a_sink_has_one_tenant_or_all(start, table, tenant, expected):
    site = start(table.sink(WHO) | ({"tenant": tenant} if tenant else {}), listeners=listeners())
    for name in TENANTS[1:]:
        site.api.put(f"/api/v1/tenants/{name}", {})
    for number, name in enumerate(TENANTS):
        site.publish("plant/a", str(number), to=door(site.broker, name))
    site.publish("plant/z", "9", to=door(site.broker, expected[0]))
    rows = [("plant/a", str(TENANTS.index(name)), "sensor", name) for name in expected]
    await_rows(table, *rows, ("plant/z", "9", "sensor", expected[0]))


def test_deleting_a_tenant_deletes_its_dead_letters(start, new_table):
    table = new_table("payload int")
    site = start(table.sink({"payload": "payload"}) | {"tenant": "*"}, listeners=listeners())
    for name in TENANTS[1:]:
        site.api.put(f"/api/v1/tenants/{name}", {})
        site.publish("plant/a", "no number", to=door(site.broker, name))
    site.publish("plant/a", "1")
    until(lambda: len(site.letters()), (2).__eq__, "each tenant has a dead letter")
    site.api.delete("/api/v1/tenants/acme")
    assert [letter["topic"] for letter in site.letters()] == ["$tenants/bolt/plant/a"]


def test_a_name_that_is_used_again_inherits_no_dead_letter(start, new_table):
    table = new_table("other int")
    site = start(table.sink({"payload": "payload"}) | {"tenant": "acme"}, listeners=listeners())
    for payload in ("former", "later", "1"):
        site.api.put("/api/v1/tenants/acme", {})
        site.publish("plant/a", payload, to=door(site.broker, "acme"))
        if payload == "former":
            site.api.delete("/api/v1/tenants/acme")
    table.server.sql(f"ALTER TABLE {table.name} ADD payload int")
    site.drain()
    until(lambda: [letter["payload"] for letter in site.letters()], ["later"].__eq__, "only the later tenant has a letter")


def test_what_waits_for_a_former_tenant_becomes_dead_letters(start, new_table):
    table = new_table()
    site = start(table.sink(WHO) | {"tenant": "acme"}, listeners=listeners())
    for name in TENANTS[1:]:
        site.api.put(f"/api/v1/tenants/{name}", {})
    site.publish("plant/a", "1", to=door(site.broker, "acme"))
    site.reload(table.sink(WHO) | {"tenant": "bolt"})
    site.publish("plant/a", "2", to=door(site.broker, "bolt"))
    table.create(f"CREATE TABLE {table.name} ({', '.join(f'{name} text' for name in WHO)})")
    await_rows(table, ("plant/a", "2", "sensor", "bolt"))
    assert [letter["topic"] for letter in site.letters()] == ["$tenants/acme/plant/a"]


def test_ctl_lists_sinks_and_tries_a_message(start, new_table, measurement, tmp_path):
    table = new_table("sensor text, celsius real")
    site = start(table.sink({"sensor": "topic.2", "celsius": "payload.value"}), measurement.sink(name="points"))
    ctl = Ctl(tmp_path, url(site.broker), "--token-file", operator().token_file)
    assert ctl.table("sinks", "try", "readings", "plant/a", "-3.5") == [["COLUMN", "VALUE"], ["celsius", "-3.5"], ["sensor", "a"]]
    assert '"warm" is no number' in ctl.run("sinks", "try", "readings", "plant/a", '{"value": "warm"}', status=1).stderr
    assert "no filter" in ctl.run("sinks", "try", "readings", "other", "1", status=1).stderr
    assert ctl.run("sinks", "try", "points", "plant/a", "1").stdout.startswith(f"{measurement.name},topic=plant/a value=1 ")
    assert [row[0] for row in ctl.table("sinks")] == ["SINK", "points", "readings"]
    assert (ctl.json("bridges"), table.rows(), measurement.rows()) == ([], [], [])
    table.server.sql(f"DROP TABLE {table.name}")
    assert "does not exist" in ctl.run("sinks", "try", "readings", "plant/a", "1").stderr


@pytest.mark.parametrize("database", ["table", "measurement"])
def test_a_space_behind_a_password_is_named(request, start, database):
    target = request.getfixturevalue(database)
    password = target.password_file.read_text().strip()
    target.password_file.write_text(f"{password} \n")
    site = start(target.sink(columns=WHO) if database == "table" else target.sink())
    site.await_problem("begins or ends with a space")
    site.broker.await_line("WARN", target.password_file.name, "begins or ends with a space")
    assert password.encode() not in (checked := corqtt("--check", "--conf", site.broker.conf))
    assert b"begins or ends with a space" in checked


POSTGRES, INFLUX = {"postgresql": {"url": "postgresql://u:hush@h/d"}}, {"influxdb": {"url": "http://h", "database": "d"}}


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ({}, "either postgresql"),
        (POSTGRES | {"tags": {"a": "topic"}}, "either postgresql"),
        (POSTGRES | {"topics": []}, "topics needs"),
        (POSTGRES | {"topics": ["$tenants/#"]}, "needs tenant"),
        (POSTGRES | {"columns": {"a": "topic.0"}}, "columns.a: the first level"),
        (POSTGRES | {"columns": {"a": "paylod"}}, "expected arrived"),
        (POSTGRES | {"columns": {"a": "payload.values.*.id"}}, "name the array in each"),
        (POSTGRES | {"columns": {"a": "item.id"}}, "name it in each"),
        (POSTGRES | {"each": "values"}, "each: expected"),
        (POSTGRES | {"only": {"has": ["temperature"]}}, "is no source"),
        ({"postgresql": {"url": "postgresql://u@h/d", "unique": ["sensor"]}}, "add it to columns"),
        ({"postgresql": {"url": "postgresql://u@h/d", "keep-last-by": "time"}}, "needs postgresql.unique"),
        ({"postgresql": {"url": "postgresql://u@h/d", "unique": ["topic"], "merge": True}}, "needs postgresql.keep-last-by"),
        ({"influxdb": INFLUX["influxdb"] | {"line-protocol": True}, "each": "payload"}, "with line-protocol"),
        (POSTGRES | {"time-zone": "Mars/Base"}, "Mars/Base"),
        ({"postgresql": {"url": "postgresql://u:hush@h/d?sslmode=always"}}, "sslmode is one of"),
        ({"postgresql": {"url": "postgresql://u:hush@h:x/d"}}, "port"),
        ({"postgresql": {"url": "postgresql://u@h/d", "password-file": "/nowhere"}}, "/nowhere"),
        ({"postgresql": {"url": "postgresql://u@h/d?password=a@hush"}}, "%40"),
        ({"influxdb": {"url": "http://h"}}, "either database"),
        ({"influxdb": {"url": "http://u:hush@h", "database": "d"}}, "no credentials"),
        (INFLUX | {"tls": {"ca-cert": "ca.pem"}}, "would not be encrypted"),
    ],
)
def test_check_names_a_wrong_setting_and_no_password(tmp_path, keys, error):
    (tmp_path / "wrong.yml").write_text(settings({"name": "a", "topics": ["#"], **keys}))
    ctl = Ctl(tmp_path)
    ctl.command[1:] = ["--check", "--conf", str(tmp_path / "wrong.yml")]
    done = ctl.run(status=1)
    assert error in done.stdout + done.stderr
    assert "hush" not in done.stdout + done.stderr
