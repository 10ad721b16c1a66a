# SPDX-License-Identifier: Apache-2.0
"""An account or a rule is of one source and one tenant."""

import contextlib
import json
import time

import pytest
import yaml
from cryptography import x509
from cryptography.x509.oid import NameOID

from harness import V5, certificates, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH, Settings, UsersFile, settings_with
from harness.backup import url
from harness.ctl import Ctl
from harness.login import bearer
from harness.servers.provider import SECRET, token
from harness.servers.service import Reply, Service
from harness.transport import listener
from harness.waiting import await_fact
from harness.wire import CONNACK, Wire, connect
from services.auth.test_tenants import operator, tenant_of, tenant_site  # noqa: F401

# ruff: noqa: F811


@pytest.fixture
def log_in():
    with contextlib.ExitStack() as stack:

        def attempt(endpoint, name, password, client_id=None, **options):
            wire = stack.enter_context(contextlib.closing(Wire(endpoint, V5, **options)))
            wire.send(connect(V5, client_id or unique("c"), keep_alive=0, username=name, password=password and password.encode()))
            wire.reason = wire.expect(CONNACK).reason
            return wire

        yield attempt


@pytest.fixture
def start_sources(spawn, operator, tmp_path):
    def start(**files):
        broker = spawn(conf=yaml.safe_dump(settings_with(tmp_path, **files) | operator.settings))
        return broker, Ctl(tmp_path, url(broker), "--token-file", operator.token_file)

    return start


def test_a_user_of_the_second_source_is_listed_and_checked_but_not_changed(start_sources, sources, operator, log_in):
    staff, devices = UsersFile(), sources("redis")
    staff.put("ann", "x", {})
    devices.put(pump := unique("pump"), "x", {"own/#": BOTH})
    broker, ctl = start_sources(staff=("file", staff.settings), devices=("redis", devices.settings))
    for words in (["acl", pump, "--acl=#=3"], ["acl", pump], ["delete", pump, "--yes"], ["passwd", pump, "--generate"]):
        assert "is in the source devices" in ctl.run("users", *words, status=1).stderr, words
    assert "is in the source devices" in ctl.run("users", "add", pump, "--generate", status=1).stderr
    assert log_in(broker, pump, "x").reason == ACCEPTED
    assert {("ann", "staff"), (pump, "devices")} <= {(user["username"], user["source"]) for user in ctl.json("users")}
    api = bearer(broker, operator.token)
    decision = api.get("/api/v1/auth/check", username=pump, topic="own/a", action="publish")
    assert (decision["allowed"], decision["source"]) == (True, "redis")
    assert api.get("/api/v1/auth/users") == [{"username": "ann", "allow": True}]
    devices.put("ann", "y", {})
    assert "the source devices has a user ann too" in ctl.run("users", "delete", "ann", "--yes").stderr
    devices.delete("ann")


def test_a_source_that_cannot_be_listed_is_named(start_sources, log_in):
    with contextlib.closing(Service()) as service:
        service.passwords["pump"] = "x"
        web = {"auth-mode": 1, "auth-url": service.url("/auth"), "tenant-field": "org", "require-tenant": False}
        broker, ctl = start_sources(staff=("file", UsersFile().settings), web=("http", web))
        assert "the users of web" in ctl.run("users", "acl", "pump", "--acl=#=3", status=1).stderr
        assert "the users of web" in ctl.run("users", "delete", "pump", "--yes", status=5).stderr
        assert "cannot be listed: web" in ctl.run("users").stderr
        assert log_in(broker, "pump", "x").reason == ACCEPTED
        assert "web" not in ctl.run("tenants", "add", "acme").stderr
        ctl.run("tenants", "delete", "acme", "--yes")
        assert "the source web cannot be listed" in ctl.run("tenants", "add", "acme", status=6).stderr
        ctl.run("tenants", "add", "acme", "--yes")


def test_each_source_of_tokens_is_asked(start_sources, tmp_path, log_in):
    files = {}
    for name in ("first", "second"):
        (tmp_path / name).write_text(name * 16)
        files[name] = ("jwt", {"secret-file": str(tmp_path / name), "audience": []})
    broker, _ = start_sources(**files)
    reasons = [log_in(broker, "ann", token(key=name * 16)).reason for name in ("first", "second", "third")]
    assert reasons == [ACCEPTED, ACCEPTED, BAD_LOGIN]


def test_a_namesake_in_another_tenant_does_not_affect_a_certificate(tenant_site, log_in):
    auth = {"certificate-user": "cn", "certificate-tenant": "o"}
    site = tenant_site(more={"acl": {"common": BOTH}, "require-tenant": False}, auth=auth, listeners=[("mtls", listener("mtls"))])
    authority = certificates.authority()

    def device(tenant):
        authority.issue_client(name := unique("device"))
        parts = [(NameOID.COMMON_NAME, "sensor-1"), (NameOID.ORGANIZATION_NAME, tenant)]
        authority.change_subject(name, x509.Name([x509.NameAttribute(*part) for part in parts]))
        opened = authority.context(name).wrap_socket(site.broker.endpoint.connect(), server_hostname="localhost")
        return log_in(site.broker, None, None, opened=opened)

    def allowed(wire):
        return [topic for topic in ("common", "own") if wire.publish(topic, qos=1).reason < 0x80]

    earlier = device("acme")
    site.api.post("/api/v1/auth/users", {"username": "sensor-1", "password": "x", "allow": True}, tenant="bolt")
    site.api.post("/api/v1/auth/users/sensor-1/acl", {"topic": "own", "access": BOTH}, tenant="bolt")
    of_bolt = device("bolt")
    assert [allowed(wire) for wire in (earlier, device("acme"), of_bolt)] == [["common"], ["common"], ["common", "own"]]
    site.api.put("/api/v1/auth/users/sensor-1", {"allow": False}, tenant="bolt")
    of_bolt.expect_refused(NOT_AUTHORIZED)
    assert [allowed(wire) for wire in (earlier, device("acme"))] == [["common"], ["common"]]


def test_rules_by_client_id_are_not_those_of_another_tenant(tenant_site):
    source = UsersFile()
    for name, tenant in (("ann", "acme"), ("bob", "bolt"), ("gateway", "bolt")):
        source.put(name, "x", {"own": BOTH})
        source.settings["users"][name]["tenant"] = tenant
    site = tenant_site(source, {"auth-mode": 1, "acl-mode": 2})
    assert [may_publish(site.connect((name, "x"), "gateway"), "own") for name in ("ann", "bob")] == [False, True]


@pytest.mark.parametrize("database", ["postgresql", "mariadb"])
def test_a_name_in_two_tenants_of_a_table(tenant_site, sources, database):
    source = sources(database)
    users, rules, more = source.own_tables("varchar(40)")
    source.server.sql(f"ALTER TABLE {users} ADD customer char(10)")
    source.server.sql(f"INSERT INTO {users} VALUES ('pump', 'x', 1, 'acme'), ('pump', 'x', 1, 'bolt')")
    source.server.sql(f"INSERT INTO {rules} VALUES ('pump', 'own', '3')")
    source.server.allow_changes()
    site, route = (
        tenant_site(source, more | {"auth": more["auth"] | {"tenant-column": "customer"}, "require-tenant": False}),
        "/api/v1/auth/users/pump",
    )
    assert "several tenants" in site.cause(("pump", "x"))[1]
    site.api.request("DELETE", route).expect(409)
    site.api.request("PUT", route, {"password": "y"}, tenant="bolt").expect(409)
    site.api.put("/api/v1/tenants/third")
    site.api.request("DELETE", route, tenant="third").expect(404)
    site.api.delete(route, tenant="bolt")
    assert tenant_of(site, ("pump", "x")) == "acme"
    assert site.api.get(f"{route}/acl", tenant="acme") == [{"topic": "own", "access": BOTH}]


def test_renewals_that_fail_for_one_tenant_leave_the_others_alone(tenant_site, log_in):
    with contextlib.closing(Service()) as service:
        failing = set()

        def reply(request):
            tenant = request.fields["user"].split("-")[0]
            body = {"result": "allow", "org": tenant} if request.path == "/auth" else {"#": BOTH}
            return Reply(500, "") if tenant in failing else Reply(200, json.dumps(body))

        service.reply = reply
        urls = {f"{path}-url": service.url(f"/{path}") for path in ("auth", "acl")}
        site = tenant_site(
            Settings(
                "http",
                {"auth-mode": 1, "acl-mode": 1, "tenant-field": "org", "require-tenant": False, "cache": {"ttl": "2s"}} | urls,
            )
        )
        acme = [log_in(site.broker, f"acme-{number}", "x") for number in range(400)]
        bolt = [log_in(site.broker, f"bolt-{number}", "x") for number in range(10)]
        failing.add("acme")
        await_fact(lambda: acme[-1].publish("t", qos=1).reason == NOT_AUTHORIZED, "acme's rules lapse")
        # the lifetime of rules that are not renewed, and more
        end = time.monotonic() + 5
        while time.monotonic() < end:
            assert [wire.publish("t", qos=1).reason < 0x80 for wire in bolt] == [True] * 10
        failing.clear()
        await_fact(lambda: all(wire.publish("t", qos=1).reason < 0x80 for wire in acme), "acme's rules are renewed")


def test_null_is_no_tenant_and_an_empty_value_refuses(tenant_site):
    site = tenant_site()
    users = "".join(f"  {name}:\n    password: x\n    tenant: {value}\n" for name, value in (("a", "null"), ("b", "~"), ("c", "")))
    site.file.write_text(f"password-hash: 0\nusers:\n{users}")
    site.reload()
    assert [tenant_of(site, (name, "x")) for name in "abc"] == [None, None, "refused"]
    site.api.put("/api/v1/auth/users/a", {"password": "y"})
    assert tenant_of(site, ("a", "y")) is None


@pytest.mark.parametrize("place", ["listener", "source", "nowhere"])
def test_require_tenant(tenant_site, tmp_path, place):
    (tmp_path / "secret").write_text(SECRET)
    key = {"require-tenant": True}
    source = Settings(
        "jwt", {"secret-file": str(tmp_path / "secret"), "audience": [], "tenant-claim": "org"} | (key if place == "source" else {})
    )
    blocks = [listener("tcp") | (key if place == "listener" else {}) | more for more in ({}, {"tenant": "bolt"})]
    site = tenant_site(source, listeners=[("tcp", block) for block in blocks])
    assert tenant_of(site, ("ann", token(org="acme"))) == "acme"
    assert tenant_of(site, ("ann", token()), endpoint=site.broker.endpoints[1]) == "bolt"
    reason, line = site.cause(("ann", token()))
    assert reason == NOT_AUTHORIZED and "require-tenant" in line


FORGED = ["\0tacme", "\0tacme\0ann", "ann\0tacme", "\0sother\0ann", "$tenant:acme/0000000000002a/ann", "$tenants/acme", "acme"]


def test_no_name_in_a_token_or_an_http_answer_chooses_a_tenant(tenant_site, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    tokens = tenant_site(
        Settings("jwt", {"secret-file": str(tmp_path / "secret"), "audience": [], "tenant-claim": "org", "require-tenant": False})
    )
    with contextlib.closing(Service()) as service:
        answers = tenant_site(
            Settings("http", {"auth-mode": 1, "auth-url": service.url("/auth"), "tenant-field": "org", "require-tenant": False})
        )
        for name in FORGED:
            user = "ann" if "\0" in name else name
            assert tenant_of(tokens, (user, token(sub=name))) == ("refused" if "\0" in name else None), name
            body = json.dumps({"result": "allow", "user": name, "username": name})
            service.reply = lambda _request, body=body: Reply(200, body)
            assert tenant_of(answers, (user, "x")) is None, name
        for name in ("acme\0", "acme\0ann", "\0tacme"):
            assert tenant_of(tokens, ("ann", token(org=name))) == "refused"
            body = json.dumps({"result": "allow", "org": name})
            service.reply = lambda _request, body=body: Reply(200, body)
            assert tenant_of(answers, ("ann", "x")) == "refused"


def test_no_name_in_a_table_chooses_a_tenant(tenant_site, sources):
    source = sources("mariadb")
    # this collation ignores NUL, so the table finds the row for a name without it
    users, _, more = source.own_tables("varchar(60) CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci")
    for name in FORGED:
        source.server.sql(f"INSERT INTO {users} VALUES (X'{name.encode().hex()}', 'x', 1)")
    site = tenant_site(source, more)
    for name in FORGED:
        assert tenant_of(site, (name.replace("\0", ""), "x")) == ("refused" if "\0" in name else None), name
