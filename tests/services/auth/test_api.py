# SPDX-License-Identifier: Apache-2.0
"""Users and rules that are changed through the HTTP API, in real sources."""

import contextlib
import json

import pytest
import yaml

from harness import V5, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, User, may_publish
from harness.auth.sources import BOTH, READ, SOURCES, each, peppered
from harness.backup import url
from harness.cluster import Cluster
from harness.ctl import Ctl
from harness.http import part
from harness.login import bearer, dashboard_command
from harness.servers.databases import LOGIN
from harness.sessions import admitted
from harness.transport import listener
from harness.waiting import await_fact

USERS = "/api/v1/auth/users"
GRANTS = {"postgresql": f"GRANT pg_write_all_data TO {LOGIN}", "mariadb": f"GRANT INSERT, UPDATE, DELETE ON *.* TO {LOGIN}"}
# so long that only the API can have made a change known
NO_EXPIRY = {"cache": {"ttl": "1h", "negative-ttl": "1h"}}


@pytest.fixture
def open_api(open_site, tmp_path):
    def start(source, more=None, **options):
        tokens = tmp_path / "tokens"
        token = dashboard_command("token", tokens, "test", "--role=admin")
        site = open_site(source, NO_EXPIRY | (more or {}), dashboard={"tokens-file": str(tokens)}, **options)
        (tmp_path / "token").write_text(token)
        site.ctl = Ctl(tmp_path, url(site.broker), "--token-file", tmp_path / "token")
        return site, bearer(site.broker, token)

    return start


@pytest.mark.parametrize("name", each("redis", "postgresql", "mariadb", "users"))
def test_a_change_takes_effect_at_once(sources, open_api, name):
    source = sources(name)
    if name in GRANTS:
        source.server.sql(GRANTS[name])
    site, api = open_api(source)
    ann = User(unique("ann'/\"é "), "secret")
    own, rule = f"{USERS}/{part(ann.name)}", {"topic": "a/#", "access": BOTH}
    assert api.get("/api/v1/auth/source") == {"enabled": True, "kind": source.kind, "writable": True}
    assert site.login(ann) == BAD_LOGIN
    api.request("PUT", own, {"allow": True}).expect(404)
    api.request("POST", USERS, {"password": "x"}).expect(400)
    api.request("POST", USERS, {"username": ann.name, "allow": True}).expect(400)
    assert api.post(USERS, {"username": ann.name, "password": ann.password}) == {"username": ann.name, "allow": False}
    assert {"username": ann.name, "allow": False} in api.get(USERS)
    api.request("PUT", own, {"allowed": True}).expect(400)
    api.put(own, {"allow": True, "password": ""})
    client = site.connect(ann)
    assert not may_publish(client, "a/b")

    api.request("PUT", f"{own}/acl", rule).expect(404)
    assert api.post(f"{own}/acl", rule) == rule
    await_fact(lambda: may_publish(client, "a/b"), "the new rule applies")
    api.put(f"{own}/acl", {**rule, "access": READ})
    assert api.get(f"{own}/acl") == [{**rule, "access": READ}]
    for action, allowed in (("publish", False), ("subscribe", True)):
        decision = api.get("/api/v1/auth/check", username=ann.name, topic="a/b", action=action)
        assert (decision["allowed"], decision["rule"]) == (allowed, {**rule, "access": READ})
    assert api.delete(f"{own}/acl/a/%23") == {"topic": "a/#"}
    assert api.get(f"{own}/acl") == []

    digest = peppered("other")
    for change, password in (({"password": digest}, "other"), ({"password": digest, "hashed": False}, digest)):
        api.put(own, change)
        assert site.login(User(ann.name, password)) == ACCEPTED
    api.post(f"{own}/acl", rule)
    api.delete(own)
    client.await_closed()
    assert api.get(f"{own}/acl") == []
    assert ann.name not in [user["username"] for user in api.get(USERS)]


def test_ctl_takes_a_new_user_back_if_its_rules_cannot_be_stored(sources, open_api):
    site, api = open_api(sources("redis"))
    site.source.server.command("SET", f"comqtt:acl:{(name := unique('pump'))}", "not a hash")
    done = site.ctl.run("users", "add", name, "--generate", "--acl", "pump/#=write", status=1)
    assert (done.stdout, f"{name} was not added" in done.stderr) == ("", True)
    assert name not in [user["username"] for user in api.get(USERS)]


@pytest.mark.parametrize(("kind", "generated", "chosen"), [("auto", "$6$", "$argon2id$"), (1, "$2b$", "$2b$")])
def test_a_generated_password_gets_the_fast_hash_where_the_source_leaves_the_choice(sources, open_api, kind, generated, chosen):
    site, api = open_api(sources("redis"), {"password-hash": kind})
    name = unique("pump")

    def stored():
        return json.loads(site.source.server.command("HGET", "comqtt:auth", name).splitlines()[1])["password"]

    for command in ("add", "passwd"):
        secret = site.ctl.run("users", command, name, "--generate").stdout.strip()
        assert stored().startswith(generated) and site.login((name, secret)) == ACCEPTED
    site.ctl.run("users", "passwd", name, stdin=secret)
    assert stored().startswith(chosen)
    api.request("PUT", f"{USERS}/{name}", {"password": "short", "generated": True}).expect(409)


@pytest.mark.parametrize("name", each("redis", "postgresql"))
def test_no_password_is_written_into_a_database_without_password_hash(sources, open_api, name):
    source, unnamed = sources(name), {"password-hash": None, "hash-key": None}
    site, api = open_api(source, unnamed if name == "redis" else {"auth": unnamed})
    site.broker.await_line("password-hash is absent")
    ann = site.user()
    for command, user in (("add", new := unique("u")), ("passwd", ann.name)):
        assert "set password-hash" in site.ctl.run("users", command, user, stdin="secret", status=1).stderr
    api.request("POST", USERS, {"username": new, "password": "secret"}).expect(409)
    assert new not in [user["username"] for user in api.get(USERS)]
    assert site.login((ann.name, peppered(ann.password))) == ACCEPTED


def test_deleting_a_user_warns_that_its_certificate_still_logs_in(sources, open_api):
    site, _ = open_api(sources("users"), auth={"certificate-user": "cn"}, listeners=[("mtls", listener("mtls"))])
    assert "revoke it" in site.ctl.run("users", "delete", site.user().name, "--yes").stderr


def test_a_change_of_an_emptied_users_file_deletes_nobody(sources, open_api):
    site, api = open_api(sources("users"))
    ann = site.user()
    site.file.write_text("")
    assert "would delete all users" in api.request("POST", USERS, {"username": "new", "password": "x"}).expect(409)["detail"]
    assert site.login(ann) == ACCEPTED


@pytest.mark.parametrize("name", each("http", "mosquitto"))
def test_other_sources_cannot_be_changed(sources, open_api, name):
    _, api = open_api(sources(name))
    assert not api.get("/api/v1/auth/source")["writable"]
    api.request("POST", USERS, {"username": "ann", "password": "x"}).expect(409)


@pytest.mark.parametrize("name", ["redis", "users"])
def test_a_change_reaches_every_node(tmp_path, name):
    token = dashboard_command("token", tmp_path / "tokens", "test", "--role=admin")
    with contextlib.ExitStack() as stack:
        source = stack.enter_context(contextlib.closing(SOURCES[name](tmp_path)))
        cluster = Cluster(0, places=3, directory=tmp_path, at_once=True)
        stack.callback(cluster.kill)

        def spawn(place):
            auth = {"way": 1, "datasource": source.kind, "conf-path": str(tmp_path / f"source{place}.yml")}
            return cluster.spawn(place, more={"auth": auth, "dashboard": {"tokens-file": str(tmp_path / "tokens")}})

        def client(place):
            wire, _ = admitted(cluster.nodes[place], V5, unique("c"), username="ann", password=b"secret", clean=True, block=None)
            return stack.enter_context(contextlib.closing(wire))

        for place in range(3):
            (tmp_path / f"source{place}.yml").write_text(yaml.safe_dump({**source.settings, **NO_EXPIRY}))
        cluster.nodes += [spawn(0)]
        cluster.nodes += [spawn(1)]
        cluster.await_ready()
        api = bearer(cluster.nodes[0], token)
        api.post(USERS, {"username": "ann", "password": "secret", "allow": True})
        early = client(1)
        cluster.nodes += [spawn(2)]
        cluster.await_ready()
        late = bearer(cluster.nodes[2], token)
        late.post(f"{USERS}/ann/acl", {"topic": "#", "access": BOTH})
        assert client(2).publish("a", qos=1).reason < 0x80
        late.put(f"{USERS}/ann", {"allow": False})
        early.expect_refused(NOT_AUTHORIZED)
