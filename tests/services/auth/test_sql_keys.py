# SPDX-License-Identifier: Apache-2.0
"""Key columns whose type or collation takes several spellings for one key."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.auth.deployment import ACCEPTED, BAD_LOGIN, UNAVAILABLE, may_publish
from harness.auth.sources import BOTH, each
from harness.http import part
from harness.waiting import await_fact

USERS = "/api/v1/auth/users"
UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
CITEXT = "CREATE EXTENSION IF NOT EXISTS citext"
IGNORES_CASE = "varchar(40) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci"

# The column's type, the key in its row, and other spellings that the database finds.
MYSQL = [("integer", "42", ["042", "42-pump", " 42"]), (IGNORES_CASE, "ann", ["ANN", "änn", "ann "])]
POSTGRES = [
    ("integer", "42", ["042", "+42", " 42"]),
    ("char(9)", "ann", ["ann "]),
    ("citext", "ann", ["ANN"]),
    ("uuid", UUID, [UUID.upper(), UUID.replace("-", "")]),
]
layouts = pytest.mark.parametrize(
    ("name", "column", "key", "spellings"),
    [
        pytest.param(*source.values, *layout, marks=source.marks, id=f"{source.values[0]}-{layout[0].split()[0]}")
        for source in each("postgresql", "mariadb", "mysql")
        for layout in (POSTGRES if source.values[0] == "postgresql" else MYSQL)
    ],
)


def tables_with(source, column, key):
    if column == "citext":
        source.server.sql(CITEXT)
    users, rules, keys = source.own_tables(column)
    source.server.sql(f"INSERT INTO {users} VALUES ('{key}', 'pw', 1); INSERT INTO {rules} VALUES ('{key}', 'own/%u', '3')")
    return keys


@layouts
def test_the_key_of_the_row_decides_for_the_list_and_the_rules(open_site, sources, name, column, key, spellings):
    source = sources(name)
    barred = {"auth": [{"username": key, "client": "barred", "allow": False}]}
    site = open_site(source, tables_with(source, column, key), blacklist=barred)
    for spelling in [key, *spellings]:
        assert site.login((spelling, "pw"), "barred") == BAD_LOGIN, spelling
        assert site.login((spelling, "wrong")) == BAD_LOGIN, spelling
        client = site.connect((spelling, "pw"))
        assert [may_publish(client, f"own/{own}") for own in (key, spellings[0])] == [True, False], spelling
    for stranger in ("abc", "9" * 40, "密码🔑", "'", ""):
        assert site.login((stranger, "pw")) == BAD_LOGIN, stranger
    assert site.broker.metric("corqtt_auth_source_failures_total") == 0


@layouts
def test_the_api_changes_only_the_user_that_it_names(open_editable, sources, name, column, key, spellings):
    source = sources(name)
    site, api = open_editable(source, tables_with(source, column, key))
    rule = {"topic": "own/%u", "access": BOTH}
    for spelling in spellings:
        other = f"{USERS}/{part(spelling)}"
        assert api.get(f"{other}/acl") == []
        api.request("PUT", other, {"allow": False}).expect(404)
        api.request("PUT", f"{other}/acl", {**rule, "access": 0}).expect(404)
        api.request("POST", USERS, {"username": spelling, "password": "other"}).expect(503)
        api.request("POST", f"{other}/acl", {"topic": "#", "access": BOTH}).expect(503)
        api.delete(f"{other}/acl/{part(rule['topic'])}")
        api.delete(other)
    api.delete(f"{USERS}/abc")
    assert (site.login((key, "pw")), api.get(f"{USERS}/{key}/acl")) == (ACCEPTED, [rule])

    api.delete(f"{USERS}/{key}")
    assert (api.get(USERS), api.get(f"{USERS}/{key}/acl")) == ([], [])
    api.post(USERS, {"username": key, "password": "new", "allow": True})
    api.post(f"{USERS}/{key}/acl", rule)
    assert may_publish(site.connect((key, "new")), f"own/{key}")


@pytest.mark.parametrize("name", each("mariadb", "mysql"))
def test_a_name_that_is_no_number_does_not_get_the_rules_of_key_0(open_site, sources, name):
    source = sources(name)
    users, rules, keys = source.own_tables("varchar(9)", rules_key="integer")
    source.server.sql(f"INSERT INTO {users} VALUES ('abc', 'pw', 1), ('7', 'pw', 1), ('7-pump', 'pw', 1)")
    source.server.sql(f"INSERT INTO {rules} VALUES (0, '#', '3'), (7, '#', '3')")
    site = open_site(source, keys)
    assert [may_publish(site.connect((user, "pw")), "t") for user in ("abc", "7", "7-pump")] == [False, True, False]


@pytest.mark.parametrize("name", each("mariadb", "mysql"))
def test_a_rule_under_another_spelling_belongs_to_the_user_of_that_spelling(open_editable, sources, name):
    source = sources(name)
    users, rules, keys = source.own_tables(IGNORES_CASE, topic=IGNORES_CASE)
    source.server.sql(f"""
        INSERT INTO {users} VALUES ('ann', 'pw', 1), ('ANN', 'other', 1);
        INSERT INTO {rules} VALUES ('Ann', 'a/#', '3'), ('ann ', 'a/key', '0'), ('ann', 'a/KEY', '0'), ('ANN', 'b', '3'),
            ('bob', '#', '3'), ('Bob', 'b', '0');
    """)
    site, api = open_editable(source, keys)

    def verdicts(site, user):
        client = site.connect(user)
        return [may_publish(client, topic) for topic in ("a/1", "a/key", "b")]

    assert verdicts(site, ("ann", "pw")) == [True, False, False]
    assert verdicts(site, ("ANN", "other")) == [False, False, True]
    # bob has no account, so it is open whose the deny is
    assert verdicts(open_editable(source, {**keys, "auth-mode": 0})[0], ("bob", "")) == [True, True, False]
    api.delete(f"{USERS}/ann/acl/a/KEY")
    api.delete(f"{USERS}/ANN")
    assert verdicts(site, ("ann", "pw")) == [True, False, False]


@pytest.mark.parametrize("name", each("mariadb", "mysql"))
def test_a_user_deleted_during_a_lookup_leaves_no_rule_to_another_spelling(open_site, sources, name):
    source = sources(name)
    server, (users, rules, keys) = source.server, source.own_tables(IGNORES_CASE)
    server.sql(f"""
        INSERT INTO {users} VALUES ('ann', 'pw', 1), ('ANN', 'other', 1);
        INSERT INTO {rules} VALUES ('ann', 'a', '3'), ('ANN', 'b', '3');
    """)
    site = open_site(source, {**keys, "auth-mode": 0})
    waiting = f"SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting%' AND info LIKE '%{users}%'"
    with ThreadPoolExecutor(1) as pool:
        with server.holding(f"{server.LOCK.format(users)}; DELETE FROM {users} WHERE password = 'other'"):
            connecting = pool.submit(site.connect, ("ann", ""))
            await_fact(lambda: server.sql(waiting), "the broker has read the rules, and asks whose they are")
            server.sql(f"DELETE FROM {rules} WHERE topic = 'b'")
        assert [may_publish(connecting.result(), topic) for topic in ("a", "b")] == [True, False]


@pytest.mark.parametrize("count", [5_000, pytest.param(300_000, marks=pytest.mark.full)])
@pytest.mark.parametrize("column", ["integer", "char(40)", "varchar(40)", "citext", "uuid"])
def test_postgresql_uses_the_index(open_site, sources, column, count):
    source = sources("postgresql")
    source.server.sql(CITEXT)
    users, rules, keys = source.own_tables(column)
    key = "md5(n::text)::uuid" if column == "uuid" else "n"
    source.server.sql(f"""
        INSERT INTO {users} SELECT {key}, 'pw', 1 FROM generate_series(1, {count}) n;
        INSERT INTO {rules} SELECT username, '#', '3' FROM {users};
        CREATE INDEX ON {users} (username); CREATE INDEX ON {rules} (username); ANALYZE {users}, {rules};
    """)
    user = source.server.sql(f"SELECT {key} FROM generate_series({count}, {count}) n").strip()

    def scans(kind):
        counts = source.server.sql(f"SELECT {kind}_scan FROM pg_stat_user_tables WHERE relname IN ('{users}', '{rules}')")
        return [int(number) for number in counts.split()]

    # a session reports its scans when it ends
    await_fact(lambda: all(scans("seq")), "the scans that built the indexes are counted")
    before = scans("seq")
    site = open_site(source, {**keys, **source.through(source.server.port, **{"max-idle-conns": 0})})
    assert may_publish(site.connect((user, "pw")), "t")
    await_fact(lambda: all(scans("idx")), "both lookups have used an index")
    assert scans("seq") == before


def test_a_bad_value_in_a_view_of_postgresql_is_a_failing_source(open_site, sources):
    source = sources("postgresql")
    users, _, keys = source.own_tables("text")
    source.server.sql(f"INSERT INTO {users} VALUES ('42', 'pw', 1), ('no number', 'pw', 1)")
    source.server.sql(f"CREATE VIEW {users}_view AS SELECT username::integer, password, allow FROM {users}")
    assert open_site(source, {**keys, "auth": {"table": f"{users}_view"}}).login(("42", "pw")) == UNAVAILABLE
