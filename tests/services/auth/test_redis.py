# SPDX-License-Identifier: Apache-2.0
"""What is particular to Redis, and the cache."""

import contextlib
import json

import pytest

from harness import V5, certificates, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, UNAVAILABLE, may_publish
from harness.auth.sources import BOTH, DENY, RedisSource, Settings
from harness.ports import free_ports
from harness.servers.redis import Redis
from harness.transport import LOOPBACK
from harness.waiting import await_fact
from harness.wire import CONNACK, Wire, connect


@pytest.fixture
def redis(sources):
    return sources("redis")


def test_records_are_read_as_comqtt_reads_them(open_site, redis):
    site = open_site(redis, {"password-hash": None, "hash-key": None, "auth-prefix": "comqtt-auth"})
    for record, password, reason in [
        ('{"Password":"pw","ALLOW":true,"username":"other"}', "pw", ACCEPTED),
        ('{"allow":true}', None, ACCEPTED),
        ('{"allow":true}', "pw", BAD_LOGIN),
        ('{"password":"pw"}', "pw", BAD_LOGIN),
        ('{"password":"pw","allow":1}', "pw", BAD_LOGIN),
        ('{"password":123,"allow":true}', "123", BAD_LOGIN),
        ('{"password":"pw","allow":true,"Allow":false}', "pw", BAD_LOGIN),
        ("pw", "pw", BAD_LOGIN),
    ]:
        redis.server.command("HSET", "comqtt-auth", name := unique("u"), record)
        assert site.login((name, password)) == reason, record


def test_an_error_of_redis_is_a_failing_source(open_site):
    with contextlib.closing(RedisSource(None)) as redis:
        site, command = open_site(redis), redis.server.command
        for name, begin, end in [
            ("NOPERM", "ACL SETUSER default -hgetall", "ACL SETUSER default +hgetall"),
            ("WRONGTYPE", "SET comqtt:acl:{} text", "DEL comqtt:acl:{}"),
            ("MASTERDOWN", "CONFIG SET replica-serve-stale-data no; REPLICAOF 127.0.0.1 0", "REPLICAOF NO ONE"),
        ]:
            ann = site.user()
            for line in begin.format(ann.name).split(";"):
                assert command(*line.split()) == b"+OK\r\n"
            reason, line = site.cause(ann)
            assert reason == UNAVAILABLE and name in line
            command(*end.format(ann.name).split())
            assert site.login(ann) == ACCEPTED


def test_only_the_named_authority_is_trusted(open_site):
    authority = certificates.authority()
    (port,) = free_ports(1)
    files = ["--tls-cert-file", authority.file("server.pem"), "--tls-key-file", authority.file("server.key")]
    with contextlib.closing(Redis(options=["--tls-port", str(port), "--tls-auth-clients", "no", *files])):
        for named, reason in [("ca.pem", BAD_LOGIN), ("another-ca.pem", UNAVAILABLE)]:
            options = {"addr": f"{LOOPBACK}:{port}", "tls": {"ca-cert": str(authority.file(named))}}
            source = Settings("redis", {"redis-options": options, "auth-mode": 1, "acl-mode": 0})
            assert open_site(source, env={"SSL_CERT_FILE": str(authority.ca)}).login(("ann", "pw")) == reason


@pytest.mark.parametrize("prefix_match", [False, True])
def test_prefix_match_makes_a_rule_cover_the_topics_below_it(open_site, redis, prefix_match):
    site = open_site(redis, {"prefix-match": prefix_match})
    assert may_publish(site.connect(site.user({"own": BOTH})), "own/x") == prefix_match
    assert may_publish(site.connect(site.user({"#": BOTH, "secret": DENY})), "secret/x") != prefix_match


def test_password_and_database_of_redis(open_site):
    with contextlib.closing(Redis()) as server:
        server.command("HSET", "comqtt:auth", "ann", json.dumps({"password": "pw", "allow": True}))
        server.command("MOVE", "comqtt:auth", "3")
        server.command("CONFIG", "SET", "requirepass", "right-secret")
        for password, reason in [("right-secret", ACCEPTED), ("wrong-secret", UNAVAILABLE)]:
            options = {"addr": server.address, "password": password, "db": 3}
            site = open_site(Settings("redis", {"redis-options": options, "auth-mode": 1, "acl-mode": 0}))
            assert site.login(("ann", "pw")) == reason
        site.broker.await_line("auth source fails", "authentication")
        assert "-secret" not in "".join(site.broker.lines)


def test_a_crowd_with_one_name_causes_one_lookup_of_each_kind(open_site, redis):
    site = open_site(redis)
    ann, metric = site.user({"#": BOTH}), site.broker.metric
    await_fact(lambda: metric("corqtt_auth_source_seconds_count") == 1, "the broker has probed its source")
    with contextlib.ExitStack() as stack:
        crowd = [stack.enter_context(contextlib.closing(Wire(site.broker, V5))) for _ in range(50)]
        redis.server.pause()
        try:
            for wire in crowd:
                wire.send(connect(V5, unique("c"), username=ann.name, password=ann.password.encode()))
            await_fact(lambda: metric("corqtt_auth_pending_logins") == len(crowd), "all wait")
        finally:
            redis.server.resume()
        assert {wire.expect(CONNACK).reason for wire in crowd} == {ACCEPTED}
    hits = metric("corqtt_auth_cache_lookups_total", result="hit")
    assert site.login(ann) == ACCEPTED
    assert metric("corqtt_auth_cache_lookups_total", result="hit") == hits + 2
    assert metric("corqtt_auth_source_seconds_count") == 3
    assert metric("corqtt_auth_pending_logins") == 0


def test_a_new_user_and_a_new_password_work_after_the_negative_ttl(open_site, redis):
    site = open_site(redis, {"cache": {"ttl": "1h", "negative-ttl": "200ms"}})
    name = unique("u")
    assert site.login((name, "pw")) == BAD_LOGIN
    for _ in ("created", "changed"):
        user = site.user(name=name)
        await_fact(lambda user=user: site.login(user) == ACCEPTED, "the password works")


def test_sighup_empties_the_cache(open_site, redis):
    site = open_site(redis, {"cache": {"ttl": "1h", "negative-ttl": "1h"}})
    ann = site.user()
    client = site.connect(ann)
    site.user({"t": BOTH}, name=ann.name, password=ann.password)
    assert not may_publish(site.connect(ann), "t")
    site.reload()
    await_fact(lambda: may_publish(client, "t"), "the new rule applies")


def test_the_cache_is_bounded(open_site, redis):
    site = open_site(redis, {"cache": {"size": 5}})
    for _ in range(20):
        assert site.login(site.user()) == ACCEPTED
    assert site.broker.metric("corqtt_auth_cache_entries") == 5


def test_a_reload_cannot_turn_the_check_of_passwords_off(open_site, redis):
    site = open_site(redis)
    site.file.write_text("{auth-mode: 0, acl-mode: 1}")
    assert "auth-mode would become 0" in site.reload()
    assert site.login(("nobody", "guess")) == BAD_LOGIN
