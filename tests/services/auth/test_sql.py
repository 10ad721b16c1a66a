# SPDX-License-Identifier: Apache-2.0
"""Tables as users have them: other names, other column types, NULLs."""

import pytest

from harness import unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, UNAVAILABLE, may_publish
from harness.auth.sources import each

# The types of the columns for key and password, for allow, and for access.
POSTGRES = [("varchar(40)", "boolean", "bigint"), ("char(40)", "integer", "text")]
MYSQL = [("varchar(40) CHARACTER SET latin1", "boolean", "bigint unsigned"), ("char(40)", "bit(1)", "text")]

pytestmark = pytest.mark.parametrize("name", each("postgresql", "mariadb", "mysql"))


@pytest.mark.parametrize("layout", [0, 1])
def test_own_names_and_column_types(open_site, sources, name, layout):
    source, schema = sources(name), unique("iot")
    text, flag, number = (POSTGRES if name == "postgresql" else MYSQL)[layout]
    yes, no = ("true", "false") if flag == "boolean" else ("1", "0")
    source.server.sql(f"""
        CREATE SCHEMA {schema};
        CREATE TABLE {schema}.people (login {text}, secret {text}, enabled {flag});
        CREATE TABLE {schema}.grants (login {text}, pattern text, level {number});
        INSERT INTO {schema}.people VALUES
            ('ann', 'pw', {yes}), ('barred', 'pw', {no}), ('undecided', 'pw', NULL), ('without', NULL, {yes});
        INSERT INTO {schema}.grants VALUES ('ann', NULL, 3), ('ann', 'a/null', NULL), ('ann', 'a/#', 3), ('ann', 'a/seven', 7);
    """)
    auth = {"table": f"{schema}.people", "user-column": "login", "password-column": "secret", "allow-column": "enabled"}
    acl = {"table": f"{schema}.grants", "user-column": "login", "topic-column": "pattern", "access-column": "level"}
    dsn = {**source.settings["dsn"], "charset": "utf8", "sslmode": "disable", "max-open-conns": 0, "max-idle-conns": 0}
    site = open_site(source, {"dsn": dsn, "auth": auth, "acl": {**acl, "publish": 1, "subscribe": 2, "pubsub": 3}})

    client = site.connect(("ann", "pw"))
    assert [may_publish(client, topic) for topic in ("a/b", "a/null", "a/seven", "b")] == [True, False, False, False]
    for user in [("barred", "pw"), ("undecided", "pw"), ("without", None), ("密码🔑", "pw")]:
        assert site.login(user) == BAD_LOGIN, user


def test_the_sample_tables_compare_names_exactly(open_site, sources, name):
    site = open_site(sources(name))
    ann = site.user()
    reasons = [site.login((spelling, ann.password)) for spelling in (ann.name, ann.name.upper(), ann.name + " ")]
    assert reasons == [ACCEPTED, BAD_LOGIN, BAD_LOGIN]


def test_the_log_names_a_missing_table_and_a_refused_login(open_site, sources, name):
    source = sources(name)
    wrong_password = {"dsn": {**source.settings["dsn"], "login-password": "wrong-secret"}}
    for more, cause in [({"auth": {"table": "absent"}}, "absent"), (wrong_password, "corqtt")]:
        site = open_site(source, more)
        assert site.login(("ann", "pw")) == UNAVAILABLE
        assert cause in site.broker.await_line("auth source fails").partition("error=")[2]
        assert "wrong-secret" not in "".join(site.broker.lines)
