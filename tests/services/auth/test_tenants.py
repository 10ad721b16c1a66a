# SPDX-License-Identifier: Apache-2.0
"""Where a client's tenant comes from, and several sources side by side."""

import contextlib
import json
import subprocess
import time

import pytest
import yaml
from cryptography import x509
from cryptography.x509.oid import NameOID

from harness import V5, certificates, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, UNAVAILABLE, killed, may_publish, outcome
from harness.auth.sources import BOTH, Settings, UsersFile, peppered, settings_with
from harness.backup import Operator
from harness.broker import binary
from harness.login import bearer
from harness.servers.provider import SECRET, token
from harness.servers.service import Reply, Service
from harness.transport import listener
from harness.waiting import await_fact
from harness.wire import CONNACK, Wire, connect, persistent

REFUSED = (BAD_LOGIN, NOT_AUTHORIZED)
BANNED = 0x8A


@pytest.fixture
def operator(tmp_path):
    return Operator(tmp_path)


@pytest.fixture
def tenant_site(open_site, operator):
    def start(source=None, more=None, **options):
        site = open_site(source, more, dashboard=operator.settings["dashboard"], **options)
        site.api = bearer(site.broker, operator.token)
        for name in ("acme", "bolt"):
            site.api.put(f"/api/v1/tenants/{name}")
        return site

    return start


def tenant_of(site, user, **options):
    """Logs in. Returns the tenant that lists the client, or "refused"."""
    name, password = user
    endpoint = options.pop("endpoint", site.broker)
    with contextlib.closing(Wire(endpoint, V5, **options)) as wire:
        wire.send(connect(V5, client_id := unique("c"), username=name, password=password and password.encode()))
        if (reason := wire.expect(CONNACK).reason) != ACCEPTED:
            assert reason in REFUSED
            return "refused"
        queries = {None: {}, "acme": {"tenant": "acme"}, "bolt": {"tenant": "bolt"}}
        (found,) = (name for name, query in queries.items() if site.api.get("/api/v1/client", id=client_id, **query)["client"])
        return found


CASES = [("acme", "acme"), (None, None), ("nobody", "refused"), ("acme/x", "refused"), ("ACME", "refused"), ("", "refused")]


def test_a_users_file_and_a_listener_must_agree(tenant_site):
    source = UsersFile()
    for name in ("acme", "bolt", "nobody", None):
        source.put(str(name), "x", {"own/%u/%c": BOTH})
        source.settings["users"][str(name)] |= {"tenant": name} if name else {}
    site = tenant_site(source, listeners=[("tcp", listener("tcp")), ("tcp", listener("tcp") | {"tenant": "acme"})])
    found = [[tenant_of(site, (name, "x"), endpoint=at) for name in source.settings["users"]] for at in site.broker.endpoints]
    assert found == [["acme", "bolt", "refused", None], ["acme", "refused", "refused", "acme"]]
    client = site.connect(("acme", "x"), "c")
    assert (may_publish(client, "own/acme/c"), may_publish(client, "other")) == (True, False)
    site.api.put("/api/v1/auth/users/acme", {"tenant": "bolt"})
    client.await_closed()
    assert tenant_of(site, ("acme", "x")) == "bolt"
    site.api.post("/api/v1/auth/users", {"username": "new", "password": "x", "allow": True}, tenant="bolt")
    site.api.put("/api/v1/auth/users/new", {"password": "y"})
    assert tenant_of(site, ("new", "y")) == "bolt"
    assert [each["username"] for each in site.api.get("/api/v1/auth/users", tenant="bolt")] == ["acme", "bolt", "new"]


def test_a_field_in_redis(tenant_site, sources):
    source = sources("redis")
    site = tenant_site(source, {"tenant-field": "tenant", "require-tenant": False})
    for tenant, expected in [*CASES, (["acme"], "refused")]:
        record = {"password": peppered("x"), "allow": True, "tenant": tenant}
        source.server.command("HSET", "comqtt:auth", name := unique("u"), json.dumps(record))
        assert tenant_of(site, (name, "x")) == expected, tenant


@pytest.mark.parametrize("database", ["postgresql", "mariadb"])
def test_a_column(tenant_site, sources, database):
    source = sources(database)
    users, _, more = source.own_tables("varchar(40)")
    source.server.sql(f"ALTER TABLE {users} ADD customer varchar(40)")
    source.server.allow_changes()
    site = tenant_site(source, {"auth": more["auth"] | {"tenant-column": "customer"}, "require-tenant": False, "acl": more["acl"]})
    for tenant, expected in CASES:
        value = "NULL" if tenant is None else f"'{tenant}'"
        source.server.sql(f"INSERT INTO {users} VALUES ('{(name := unique('u'))}', 'x', 1, {value})")
        assert tenant_of(site, (name, "x")) == expected, tenant
    site.api.post("/api/v1/auth/users", {"username": "new", "password": "x", "allow": True, "tenant": "bolt"})
    site.api.put("/api/v1/auth/users/new", {"password": "y"})
    assert tenant_of(site, ("new", "y")) == "bolt"


def test_an_http_answer(tenant_site):
    with contextlib.closing(Service()) as service:
        site = tenant_site(
            Settings("http", {"auth-mode": 1, "auth-url": service.url("/auth"), "tenant-field": "org", "require-tenant": False})
        )
        for tenant, expected in CASES:
            service.reply = lambda _request, tenant=tenant: Reply(200, json.dumps({"result": "allow", "org": tenant}))
            assert tenant_of(site, (unique("u"), "x")) == expected, tenant


@pytest.mark.parametrize("blacklist", [None, {"auth": [{"remote": "127.0.0.1:*", "allow": True}]}], ids=["plain", "white-list"])
def test_a_claim(tenant_site, tmp_path, blacklist):
    (tmp_path / "secret").write_text(SECRET)
    site = tenant_site(
        Settings("jwt", {"secret-file": str(tmp_path / "secret"), "audience": [], "tenant-claim": "org", "require-tenant": False}),
        blacklist=blacklist,
    )
    for tenant, expected in [*CASES, ({"a": 1}, "refused")]:
        assert tenant_of(site, ("ann", token(org=tenant))) == expected, tenant


def test_a_nested_claim_and_a_list_or_object_of_one(tenant_site, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    site = tenant_site(
        Settings(
            "jwt", {"secret-file": str(tmp_path / "secret"), "audience": [], "tenant-claim": "iot.tenant", "require-tenant": False}
        )
    )
    lists = [(["bolt"], "bolt"), ([None], "refused"), ([["bolt"]], "refused")]
    objects = [({"bolt": {"id": "42c3"}}, "bolt"), ({"acme": {}, "bolt": {}}, "refused"), ({}, "refused")]
    for tenant, expected in CASES + lists + objects:
        assert tenant_of(site, ("ann", token(iot={"tenant": tenant}))) == expected, tenant


def test_a_role_that_zitadel_grants_in_one_organization_does_not_count_in_another(tenant_site, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    claim = "urn:zitadel:iam:org:project:roles"
    keys = {"tenant-claim": "org", "roles-claim": claim, "roles": {"operator": {"#": "write"}}}
    site = tenant_site(Settings("jwt", {"secret-file": str(tmp_path / "secret"), "audience": []} | keys))
    for grants, counts in (({"acme": "a.example"}, True), ({"1": "bolt", "2": "acme"}, True), ({"bolt": "b.example"}, False)):
        assert may_publish(site.connect(("ann", token(org="acme", **{claim: {"operator": grants}}))), "a") == counts
    site.broker.await_line("granted by another organization")


@pytest.mark.parametrize("requires_tenant", [True, False])
def test_a_ban_of_an_offline_token_user_holds_or_says_that_it_does_not(tenant_site, tmp_path, requires_tenant):
    (tmp_path / "secret").write_text(SECRET)
    keys = {"secret-file": str(tmp_path / "secret"), "audience": [], "tenant-claim": "org", "require-tenant": requires_tenant}
    site = tenant_site(Settings("jwt", keys))
    for kind in ("username", "client_id"):
        answer = site.api.request("POST", "/api/v1/bans", {"kind": kind, "value": "pump"})
        assert answer.status == (409 if requires_tenant else 200) and b"--tenant" in answer.body
    assert "note" not in site.api.post("/api/v1/bans", {"kind": "username", "value": "pump"}, tenant="acme")
    assert site.login(("pump", token(sub="pump", org="acme"))) == BANNED


def test_a_certificate(tenant_site):
    auth = {"certificate-user": "cn", "certificate-tenant": "o"}
    site, authority = (
        tenant_site(more={"require-tenant": False}, auth=auth, listeners=[("mtls", listener("mtls"))]),
        certificates.authority(),
    )
    for names, expected in [(["acme"], "acme"), (["Acme Inc."], "refused"), (["acme", "bolt"], "refused"), ([], None)]:
        authority.issue_client(name := unique("device"))
        parts = [(NameOID.COMMON_NAME, name), *((NameOID.ORGANIZATION_NAME, each) for each in names)]
        authority.change_subject(name, x509.Name([x509.NameAttribute(*part) for part in parts]))
        opened = authority.context(name).wrap_socket(site.broker.endpoint.connect(), server_hostname="localhost")
        assert tenant_of(site, (None, None), opened=opened) == expected, names


def test_only_an_unknown_user_goes_on_to_the_next_source(spawn, sources, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    services, redis, http = UsersFile(), sources("redis"), sources("http")
    services.put("both", "of-file", {})
    services.put("barred", "x", {}, allow=False)
    for source, names in ((redis, ("both", "barred", "device")), (http, ("both", "device", "ann", "guest"))):
        for name in names:
            source.put(name, f"of-{source.kind}", {})
    files = {"people": ("jwt", {"secret-file": str(tmp_path / "secret"), "audience": []})}
    files |= {each.kind: (each.kind, each.settings | {"timeout": "5s"}) for each in (services, redis, http)}
    listeners = [("tcp", listener("tcp")), ("tcp", listener("tcp") | {"sources": ["http"]})]
    broker = spawn(conf=yaml.safe_dump(settings_with(tmp_path, **files)), listeners=listeners)

    def login(name, password, at=0, client_id=None):
        with contextlib.closing(Wire(broker.endpoints[at], V5)) as wire:
            wire.send(connect(V5, client_id or unique("c"), username=name, password=password.encode(), **persistent(V5)))
            return outcome(wire)

    for user in (("ann", token()), ("both", "of-file"), ("device", "of-redis"), ("guest", "of-http"), ("ann", "of-http")):
        assert login(*user) == ACCEPTED, user
    http.put("ann", forged := token(key="x" * 64), {})
    for user in (("ann", forged), ("both", "of-redis"), ("device", "of-http"), ("barred", "of-redis"), ("nobody", "x")):
        assert login(*user) in REFUSED, user
    assert [login("both", password, at=1) for password in ("of-http", "of-file")] == [ACCEPTED, BAD_LOGIN]
    # the same name in another source is another user
    assert login("both", "of-file", client_id="owned") == ACCEPTED
    assert login("both", "of-http", at=1, client_id="owned") == NOT_AUTHORIZED
    assert login("both", "of-file", client_id="owned") == ACCEPTED
    http.put("late", "x", {})
    with killed(redis.server):
        assert (login("late", "x"), login("both", "of-file")) == (UNAVAILABLE, ACCEPTED)


def findings(api, client_id):
    return " ".join(each["text"] for each in api.get("/api/v1/client", id=client_id)["findings"])


def test_the_diagnosis_of_a_device_that_moves_to_a_token(spawn, operator, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    users = UsersFile()
    users.put("ann", "old", {}, True)
    tokens = ("jwt", {"secret-file": str(tmp_path / "secret"), "audience": []})
    settings = settings_with(tmp_path, tokens=tokens, passwords=("file", users.settings))
    broker = spawn(conf=yaml.safe_dump(settings | {"dashboard": operator.settings["dashboard"]}))
    api = bearer(broker, operator.token)
    for password, options, reason in (("old", persistent(V5), ACCEPTED), (token(), {}, NOT_AUTHORIZED)):
        with contextlib.closing(Wire(broker, V5)) as wire:
            wire.send(connect(V5, "pump", username="ann", password=password.encode(), **options))
            assert wire.expect(CONNACK).reason == reason
        if reason == ACCEPTED:
            await_fact(lambda: "Last disconnect" in findings(api, "pump"), "the end of the connection")
    await_fact(lambda: "auth source passwords" in findings(api, "pump"), "the owner's source")
    assert "--end-session" in findings(api, "pump")


@pytest.mark.full
def test_the_diagnosis_of_a_token_that_has_expired_since(tenant_site, tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    site = tenant_site(Settings("jwt", {"secret-file": str(tmp_path / "secret"), "audience": []}))
    site.connect(("ann", token(exp=int(time.time()) + 5)), "pump").await_closed()
    await_fact(lambda: "was closed: its credentials have expired" in findings(site.api, "pump"), "the finding")


def test_wrong_settings_are_named(tmp_path):
    users, http = ("file", UsersFile().settings), ("http", {"auth-mode": 1, "auth-url": "http://127.0.0.1:1/"})
    good = settings_with(tmp_path, users=users)
    for settings, words in [
        (settings_with(tmp_path, web=http, users=users), "must be the last"),
        (good | {"mqtt": {"listeners": [listener("tcp") | {"sources": ["typo"]}]}}, "a source in auth.sources"),
        (good | {"mqtt": {"listeners": [listener("tcp") | {"tenant": ""}]}}, "is empty"),
        (good | {"mqtt": {"listeners": [listener("tcp") | {"tenant": None}]}}, "is empty"),
        ({"auth": good["auth"] | {"datasource": "file"}}, "name: default"),
    ]:
        (tmp_path / "corqtt.yml").write_text(yaml.safe_dump(settings))
        done = subprocess.run([binary(), "--check", f"--conf={tmp_path}/corqtt.yml"], capture_output=True, text=True, check=False)
        assert done.returncode and words in done.stdout + done.stderr, settings
