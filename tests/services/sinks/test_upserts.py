# SPDX-License-Identifier: Apache-2.0
"""What an upsert stores, keeps and counts, and tables that limit what a statement may do."""

import json
import random

import pytest

from harness.outputs.sinks import flood
from harness.servers.databases import LOGIN
from services.sinks.test_jobs import send, tuples

YEAR_2106 = (1 << 32) - 1
COLUMNS = {"id": "payload.id", "t": "payload.t", "n": "payload.n"}
LAST = {"unique": ["id"], "keep-last-by": "t"}


@pytest.fixture
def keyed(new_table):
    def create(more=""):
        table = new_table(f"id int PRIMARY KEY, t bigint, n int{more}")
        table.server.sql(f"GRANT SELECT, UPDATE ON {table.name} TO {LOGIN}")
        return table

    return create


def counts(site):
    out = site.report()["out"]
    return {"written": out["messages"]} | {reason: count for reason, count in out["skipped"].items() if count}


def add_trigger(table, when, body):
    table.server.sql(
        f"CREATE FUNCTION {table.schema}.f() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {body} END$$;"
        f"CREATE TRIGGER f {when.format(table.name)} EXECUTE FUNCTION {table.schema}.f()"
    )


def test_readings_behind_one_from_the_future_are_counted_as_ignored(start, keyed):
    table = keyed()
    site = start(table.sink(COLUMNS, postgresql=LAST))
    send(site, *({"id": 1, "t": t, "n": 0} for t in (1, 2, YEAR_2106, 3, 4)))
    send(site, *({"id": id_, "t": t, "n": 1} for t in range(5, 15) for id_ in (1, 2)))
    assert tuples(table.rows("*", "ORDER BY id")) == [(1, YEAR_2106, 0), (2, 14, 1)]
    assert counts(site) == {"written": 13, "ignored": 12}
    assert site.broker.metric("corqtt_mqtt_bridge_skipped_total", bridge="readings", direction="out", reason="ignored") == 12


@pytest.mark.parametrize("keys", [{"unique": ["id"]}, LAST])
def test_a_message_is_ignored_if_all_its_items_are(start, keyed, keys):
    table = keyed()
    site = start(table.sink({"id": "item", "t": "payload.t"}, each="payload.ids", postgresql=keys))
    send(site, {"t": 9, "ids": [1, 2, 3]}, {"t": 8, "ids": [2, 1]})
    send(site, {"t": 7, "ids": [3, 4]}, {"t": 6, "ids": [4, 1]})
    assert tuples(table.rows("id, t", "ORDER BY id")) == [(1, 9), (2, 9), (3, 9), (4, 7)]
    assert counts(site) == {"written": 2, "ignored": 2}


def test_merge_keeps_the_members_that_a_message_lacks(start, keyed):
    table = keyed(", doc json, list int[]")
    site = start(table.sink(COLUMNS | {"doc": "payload.doc", "list": "payload.list"}, postgresql=LAST | {"merge": True}))
    send(site, {"id": 1, "t": 5, "n": 1, "doc": {"a": 1}})
    send(site, {"id": 1, "t": 4, "doc": "late"}, {"id": 1, "t": 6, "list": [1]}, {"id": 1, "t": 7, "n": 2, "doc": None})
    assert tuples(table.rows()) == [(1, 7, 2, {"a": 1}, [1])]


def test_with_merge_an_older_message_fills_the_columns_that_are_null(start, keyed):
    table = keyed(", a int, b int, must int NOT NULL")
    columns = COLUMNS | {name: f"payload.{name}" for name in ("a", "b", "must")}
    site = start(table.sink(columns, postgresql=LAST | {"merge": True}))
    send(site, {"id": 1, "t": 5, "n": 5, "must": 5})
    send(site, {"id": 1, "t": 4, "n": 4, "a": 4, "must": 4}, {"id": 1, "t": 3, "a": 3, "must": 3})
    assert tuples(table.rows()) == [(1, 5, 5, 4, None, 5)]
    send(site, {"id": 1, "t": 6, "must": 6}, {"id": 1, "t": 2, "n": 2, "b": 2, "must": 2})
    assert tuples(table.rows()) == [(1, 6, 5, 4, 2, 6)]
    assert counts(site) == {"written": 4, "ignored": 1}


@pytest.mark.parametrize("merge", [False, True])
@pytest.mark.parametrize("nulls", ["DISTINCT", "NOT DISTINCT"])
def test_nulls_in_a_key_compare_as_in_the_index(start, new_table, nulls, merge):
    """The items of one message cannot be divided, so a statement that changes a row twice would refuse it."""
    table = new_table(f"n int, id int, t bigint, UNIQUE NULLS {nulls} (n, id)")
    table.server.sql(f"GRANT SELECT, UPDATE ON {table.name} TO {LOGIN}")
    columns = {"n": "payload.n", "id": "payload.id", "t": "item"}
    site = start(table.sink(columns, each="payload.times", postgresql=LAST | {"unique": ["n", "id"], "merge": merge}))
    send(site, {"id": 1, "times": [5, 7, 6]})
    send(site, {"id": 1, "times": [4]}, {"id": 2, "times": [1]})
    times, expected = ([1, 4, 5, 6, 7], {"written": 3}) if nulls == "DISTINCT" else ([1, 7], {"written": 2, "ignored": 1})
    assert ([row["t"] for row in table.rows("t", "ORDER BY t")], counts(site)) == (times, expected)


@pytest.mark.parametrize("keys", [{"unique": ["id"]}, LAST, LAST | {"merge": True}], ids=["first", "last", "merge"])
def test_batches_give_what_single_messages_would(start, keyed, keys):
    table, draw = keyed(" CHECK (n >= 0)"), random.Random(7)
    site, rows, ignored = start(table.sink(COLUMNS, postgresql=keys)), {}, 0
    for batch in range(4):
        documents = [
            {"id": draw.randrange(20), "t": draw.choice([None, *range(10 * batch + 20)]), "n": draw.choice([None, number])}
            for number in range(150)
        ]
        for new in documents:
            old = rows.get(new["id"])
            if old and ("keep-last-by" not in keys or (old["t"] is not None and (new["t"] is None or new["t"] < old["t"]))):
                if "merge" in keys and old["n"] is None and new["n"] is not None:
                    old["n"] = new["n"]
                else:
                    ignored += 1
            else:
                rows[new["id"]] = new | ({"n": old["n"]} if old and "merge" in keys and new["n"] is None else {})
        # a refused message divides its batch further
        send(site, *documents[:70], {"id": 99, "n": -1}, *documents[70:], {"id": 100 + batch})
    assert table.rows("*", "WHERE id < 99 ORDER BY id") == [rows[id_] for id_ in sorted(rows)]
    assert counts(site) == {"written": 604 - ignored, "ignored": ignored, "refused": 4}


def test_a_statement_over_a_limit_is_halved(start, keyed):
    """The trigger plays TimescaleDB's limit on the rows that one statement may decompress; `n` is what a row costs."""
    table = keyed()
    add_trigger(
        table,
        "AFTER INSERT ON {} REFERENCING NEW TABLE AS added FOR EACH STATEMENT",
        "IF (SELECT sum(n) FROM added) > 50 THEN RAISE 'tuple decompression limit exceeded' USING ERRCODE = '53400'; END IF;"
        "RETURN NULL;",
    )
    site = start(table.sink(COLUMNS, postgresql=LAST))
    send(site, *({"id": id_, "n": 51 if id_ == 500 else 1} for id_ in range(1000)))
    assert (table.count(), site.report()["failures"]) == (999, 0)
    assert [(json.loads(letter["payload"])["id"], letter["reason"]) for letter in site.letters()] == [
        (500, "tuple decompression limit exceeded")
    ]


def test_a_transaction_that_runs_out_of_memory_is_halved(start, keyed):
    table = keyed()
    add_trigger(
        table,
        "AFTER INSERT ON {} REFERENCING NEW TABLE AS added FOR EACH STATEMENT",
        "IF (SELECT count(*) FROM added) > 200 THEN RAISE out_of_memory; END IF; RETURN NULL;",
    )
    site = start(table.sink(COLUMNS))
    with table.server.locked(table.name):
        flood(site.broker, [b'{"id": %d}' % id_ for id_ in range(300)])
    site.drain()
    assert (table.count(), site.letters()) == (300, [])


@pytest.mark.parametrize("keys", [{}, {"unique": ["id"]}, LAST], ids=["insert", "first", "last"])
def test_row_level_security_lets_in_what_its_policy_allows(start, new_table, keys):
    table = new_table("id int PRIMARY KEY, t bigint, n int")
    site = start(table.sink(COLUMNS, postgresql=keys))
    if keys:
        table.server.sql(f"GRANT SELECT, UPDATE ON {table.name} TO {LOGIN}")
    send(site, {"id": 0, "n": 0})
    policy = "USING (true)" if keys else "FOR INSERT"
    table.server.sql(
        f"ALTER TABLE {table.name} ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON {table.name} {policy} WITH CHECK (n >= 0)"
    )
    send(site, *({"id": id_, "n": -1 if id_ == 10 else id_} for id_ in range(1, 21)))
    assert (table.count(), counts(site)) == (20, {"written": 20, "refused": 1})
    assert ["row-level security policy" in letter["reason"] for letter in site.letters()] == [True]
