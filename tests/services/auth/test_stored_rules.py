# SPDX-License-Identifier: Apache-2.0
"""The rules in a server fail closed: none is skipped, and none allows more than it did in comqtt."""

import contextlib

import pytest

from harness import unique
from harness.auth.deployment import may_publish
from harness.auth.sources import BOTH, DENY, READ, WRITE, HttpSource, each
from harness.servers.service import Reply


def door_and_hall(site, user):
    client = site.connect(user)
    return may_publish(client, "door/open"), may_publish(client, "hall")


@pytest.mark.parametrize("name", each("redis", "postgresql", "mariadb", "mysql", "http"))
def test_a_deny_that_is_no_topic_filter_fails_closed(open_site, sources, name):
    site = open_site(sources(name))
    assert door_and_hall(site, site.user({"#": BOTH, "door/#": DENY})) == (False, True)
    for written in ("door/# ", "door#", ""):
        assert not may_publish(site.connect(site.user({"#": BOTH, written: DENY})), "door/open"), written


@pytest.mark.parametrize("name", each("redis", "postgresql", "http"))
def test_what_a_rule_forbids_is_forbidden_below_it(open_site, sources, name):
    site = open_site(sources(name))
    admin = site.connect(site.user({"#": BOTH}))
    ann = site.connect(site.user({"#": BOTH, "secret": DENY, "secret/a": BOTH, "news": READ, "inbox": WRITE}))
    topics = ("secret/x", "secret/a", "secret/a/x", "news/x", "inbox/x", "secrets")
    assert [topic for topic in topics if may_publish(ann, topic)] == ["secret/a", "inbox/x", "secrets"]
    ann.subscribe("#")
    for topic in ("secret/x", "inbox/x", "news/x"):
        admin.publish(topic, qos=1)
    assert ann.receive().topic == "news/x"


def test_redis(open_site, sources):
    site = open_site(sources("redis"))
    for access in ("none", "", 1.5, 7, -1):
        assert door_and_hall(site, site.user({"#": BOTH, "door/#": access})) == (False, True), access
    ann = site.user({"#": BOTH})
    site.source.server.command("EVAL", r"redis.call('HSET', KEYS[1], 'door/\252', 0)", "1", f"comqtt:acl:{ann.name}")
    assert not may_publish(site.connect(ann), "door/ü")


@pytest.mark.parametrize("name", each("postgresql", "mariadb", "mysql"))
def test_sql(open_site, sources, name):
    source = sources(name)
    _, table, keys = source.own_tables("varchar(40)", topic="text" if name == "postgresql" else "varbinary(40)")
    site = open_site(source, {**keys, "auth-mode": 0})

    def user_with(rule):
        user = unique("u")
        source.server.sql(f"INSERT INTO {table} VALUES ('{user}', '#', '3'), ('{user}', {rule})")
        return user, ""

    for access in ("NULL", "'deny'", "''"):
        assert door_and_hall(site, user_with(f"'door/#', {access}")) == (False, True), access
    for topic in ["NULL"] if name == "postgresql" else ["NULL", "x'646f6f722ffc'"]:
        assert not may_publish(site.connect(user_with(f"{topic}, '0'")), "door/ü"), topic


@pytest.mark.parametrize("name", each("mariadb", "mysql"))
def test_mysqls_three_byte_charset_does_not_change_a_deny(open_site, sources, name):
    source = sources(name)
    site = open_site(source, source.through(source.server.port, charset="utf8"))
    assert not may_publish(site.connect(site.user({"#": BOTH, "🔑": DENY})), "🔑")


def test_http(open_site):
    with contextlib.closing(HttpSource(None)) as source:
        site = open_site(source, {"auth-mode": 0})
        for members in ('"door/#": 0, "door/#": 3', '"door/#": 3, "door/#": 0', '"door/#": null'):
            source.server.reply = lambda _, members=members: Reply(200, f'{{"#": 3, {members}}}')
            assert door_and_hall(site, (unique("u"), "")) == (False, True), members
