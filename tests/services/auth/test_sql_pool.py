# SPDX-License-Identifier: Apache-2.0
"""The connections to a database: behind PgBouncer, under a lock, and on a server with limits."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, UNAVAILABLE, may_publish
from harness.auth.sources import BOTH, each
from harness.servers.databases import LOGIN, PASSWORD, PgBouncer
from harness.servers.relay import Relay
from harness.waiting import await_fact

USERS = "/api/v1/auth/users"
servers = pytest.mark.parametrize("name", each("postgresql", "mariadb", "mysql"))


def fleet(source, count):
    """Tables in which user N has the password pwN and the rule plant/#, and may log in if N is even."""
    users, rules, keys = source.own_tables("varchar(9)")
    rows = ", ".join(f"('{number}', 'pw{number}', {1 - number % 2})" for number in range(count))
    source.server.sql(f"INSERT INTO {users} VALUES {rows}; INSERT INTO {rules} SELECT username, 'plant/#', '3' FROM {users}")
    return users, keys


def log_in_together(site, logins):
    with ThreadPoolExecutor(32) as pool:
        return list(pool.map(site.login, logins))


@pytest.mark.parametrize(
    ("mode", "count"),
    [("transaction", 800), ("statement", 100), ("session", 100), pytest.param("session", 800, marks=pytest.mark.full)],
)
def test_behind_pgbouncer_right_passwords_get_in_and_barred_users_do_not(open_editable, sources, mode, count):
    source = sources("postgresql")
    _, keys = fleet(source, 2 * count)
    with contextlib.closing(PgBouncer(source.server, mode, size=3)) as bouncer:
        site, api = open_editable(source, {**keys, **source.through(bouncer.port), "timeout": "5s"})
        logins = [(str(number), "plant/#" if number % 2 else f"pw{number}") for number in range(2 * count)]
        assert log_in_together(site, logins) == [ACCEPTED, BAD_LOGIN] * count
        assert site.login(("1", "pw1")) == BAD_LOGIN

        site.reload()
        api.post(USERS, {"username": "ann", "password": "pw", "allow": True})
        api.post(f"{USERS}/ann/acl", {"topic": "#", "access": BOTH})
        assert may_publish(site.connect(("ann", "pw")), "t")
        api.delete(f"{USERS}/ann")
        assert len(api.get(USERS)) == 2 * count
        assert site.broker.metric("corqtt_auth_source_failures_total") == 0
        if mode != "session":
            assert bouncer.sql("SHOW statement_timeout;" * 6).split() == ["0"] * 6


@pytest.mark.parametrize(
    ("name", "pool_size"),
    [
        *(pytest.param(*source.values, None, marks=source.marks) for source in each("postgresql", "mariadb", "mysql")),
        ("postgresql", 20),
        pytest.param("postgresql", 2, marks=pytest.mark.full),
    ],
)
@pytest.mark.parametrize("seconds", [3, pytest.param(12, marks=pytest.mark.full)])
def test_a_locked_table_leaves_no_query_behind(open_site, sources, name, pool_size, seconds):
    source, open_max = sources(name), 4
    server = source.server
    users, keys = fleet(source, 20)
    await_fact(lambda: not server.sessions(), "the sessions of earlier tests have ended")
    with contextlib.ExitStack() as stack:
        kept = min(pool_size or 0, open_max + 1)
        front = stack.enter_context(contextlib.closing(PgBouncer(server, "transaction", pool_size, kept))) if pool_size else server
        site = open_site(source, {**keys, **source.through(front.port, **{"max-open-conns": open_max}), "timeout": "2s"})
        assert site.login(("0", "pw0")) == ACCEPTED
        # If PgBouncer had to log in first, a lookup could wait so long that the broker takes its connection for dead.
        await_fact(lambda: len(server.sessions()) >= kept, "PgBouncer has opened its connections")
        with server.locked(users), ThreadPoolExecutor(32) as pool:
            logins, counts, end = [], [], time.monotonic() + seconds
            while time.monotonic() < end:
                logins.append(pool.submit(site.login, (unique("u"), "pw")))
                counts.append(sum(server.sessions()))
                time.sleep(0.05)
            assert {login.result() for login in logins} == {UNAVAILABLE}
            assert 0 < max(counts) <= open_max, counts
            await_fact(lambda: not any(server.sessions()), "the server has ended every query")
        assert site.login(("2", "pw2")) == ACCEPTED


@servers
def test_a_change_that_waits_for_a_row_is_ended_on_the_server(open_editable, sources, name):
    source = sources(name)
    users, keys = fleet(source, 2)
    # within this time, the last login must open a new connection too
    site, api = open_editable(source, {**keys, "timeout": "2s"})
    with source.server.holding(f"BEGIN; UPDATE {users} SET allow = 1"):
        api.request("DELETE", f"{USERS}/0").expect(503)
        await_fact(lambda: not any(source.server.sessions()), "the server has ended the change")
    assert may_publish(site.connect(("0", "pw0")), "plant/a")


@servers
def test_a_slow_query_on_a_kept_connection_gets_its_answer(open_site, sources, name):
    source = sources(name)
    users, keys = fleet(source, 4)
    site = open_site(source, {**keys, "timeout": "4s"})
    assert site.login(("0", "pw0")) == ACCEPTED
    with ThreadPoolExecutor(1) as pool:
        with source.server.locked(users):
            login = pool.submit(site.login, ("2", "pw2"))
            # longer than the first attempt's time limit
            time.sleep(1.3)
        assert login.result() == ACCEPTED


@servers
def test_a_new_connection_that_dies_under_its_first_lookup_costs_no_login(open_site, sources, name):
    source = sources(name)
    with contextlib.closing(Relay(source.server.port)) as relay:
        dsn = {"sslmode": "disable", "max-open-conns": 1, "max-idle-conns": 0}
        site = open_site(source, {**source.through(relay.port, **dsn), "timeout": "4s"})
        ann = site.user()
        await_fact(lambda: site.broker.metric("corqtt_auth_source_seconds_count") == 1, "the broker has probed its source")
        relay.fatal = b"corqtt_password"
        assert (site.login(ann), relay.fatal) == (ACCEPTED, None)


@servers
def test_a_server_that_allows_fewer_connections_costs_no_login(open_site, sources, name):
    source, login = sources(name), unique("few")
    if name == "postgresql":
        source.server.sql(f"CREATE USER {login} PASSWORD '{PASSWORD}' CONNECTION LIMIT 2 IN ROLE {LOGIN}")
    else:
        source.server.sql(f"CREATE USER {login} IDENTIFIED BY '{PASSWORD}' WITH MAX_USER_CONNECTIONS 2")
        source.server.sql(f"GRANT SELECT ON *.* TO {login}")
    site = open_site(source, {**fleet(source, 200)[1], **source.through(source.server.port, **{"login-name": login})})
    assert site.login(("0", "pw0")) == ACCEPTED
    assert set(log_in_together(site, [(str(number), f"pw{number}") for number in range(0, 200, 2)])) == {ACCEPTED}


@pytest.mark.parametrize("name", each("mariadb", "mysql"))
def test_a_server_without_autocommit_shows_a_deletion(open_site, sources, name):
    source = sources(name)
    source.put(user := unique("u"), "pw", {})
    source.server.sql("SET GLOBAL autocommit = 0")
    try:
        site = open_site(source, {**source.through(source.server.port, **{"max-open-conns": 1}), "cache": {"ttl": 0}})
        assert site.login((user, "pw")) == ACCEPTED
    finally:
        source.server.sql("SET GLOBAL autocommit = 1")
    source.delete(user)
    assert site.login((user, "pw")) == BAD_LOGIN


@pytest.mark.mysql8
@pytest.mark.parametrize("sslmode", ["disable", "require"])
@pytest.mark.parametrize("plugin", ["caching_sha2_password", "sha256_password"])
def test_mysqls_authentication_plugins(open_site, sources, plugin, sslmode):
    source = sources("mysql")
    for password in (PASSWORD, ""):
        login = unique("own")
        source.server.sql(f"CREATE USER {login} IDENTIFIED WITH {plugin} BY '{password}'; GRANT SELECT ON *.* TO {login}")
        dsn = {"login-name": login, "login-password": password, "sslmode": sslmode, "max-idle-conns": 0}
        site = open_site(source, source.through(source.server.port, **dsn))
        assert site.login(site.user()) == ACCEPTED, password
