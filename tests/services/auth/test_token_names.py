# SPDX-License-Identifier: Apache-2.0
"""A token in place of the user name, and `username-from-token`."""

import pytest

from harness import V311
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, may_publish
from harness.login import bearer
from harness.servers.provider import SECRET, token
from harness.waiting import await_fact
from services.auth.fleet_site import ctl_of, users_file
from services.auth.test_jwt import jwt_site  # noqa: F401
from services.auth.test_tenant_users import log_in, start_sources  # noqa: F401
from services.auth.test_tenants import BANNED, operator  # noqa: F401

# ruff: noqa: F811

OWN = {"own/%u": 3}


def test_a_token_as_the_user_name_logs_in_under_its_claim(jwt_site):
    site = jwt_site()
    for password in (None, "", "unused"):
        client = site.connect((token(acl=OWN), password))
        assert [may_publish(client, f"own/{name}") for name in ("ann", "bob")] == [True, False]
    assert site.login((token(), None), version=V311) == ACCEPTED
    for change in ({"key": "x" * 64}, {"exp": 1}, {"sub": None}, {"sub": ""}, {"sub": "\0sother\0ann"}):
        assert site.login((token(**change), None)) == BAD_LOGIN, change
    reason, line = site.cause(("unused", token()))
    assert reason == BAD_LOGIN and "username-from-token" in line
    assert "eyJ" not in "".join(site.broker.lines)


def test_with_the_key_the_sent_name_means_nothing(jwt_site):
    entries = {"auth": [{"username": "thief", "allow": False}], "acl": [{"username": "boss"}]}
    more = {"username-from-token": True, "user-claim": "device", "allow-anonymous": True, "anonymous-acl": {"public": 1}}
    site = jwt_site(more, blacklist=entries)
    for sent in ("", "boss", "thief"):
        client = site.connect((sent, token(device=7, acl=OWN)))
        assert [may_publish(client, f"own/{name}") for name in ("7", "boss")] == [True, False]
    assert [site.login((None, each)) for each in (token(device=7), token(device=7, exp=1))] == [ACCEPTED, BAD_LOGIN]
    assert site.login(("ann", token(device="thief"))) == BAD_LOGIN
    assert site.login(("ann", "no token")) == BAD_LOGIN


def test_a_token_for_a_client_id_must_still_be_for_that_id(jwt_site):
    site = jwt_site({"auth-mode": "clientid", "username-from-token": True})
    for user in ((token(), None), ("unused", token())):
        assert [site.login(user, client_id) for client_id in ("ann", "bob")] == [ACCEPTED, BAD_LOGIN]


def test_operators_see_and_ban_the_claim_and_never_the_token(jwt_site, operator, tmp_path):
    site = jwt_site({"tenant-claim": "org", "require-tenant": False}, dashboard=operator.settings["dashboard"], shards=2)
    api, ctl = bearer(site.broker, operator.token), ctl_of(site, operator, tmp_path)
    api.put("/api/v1/tenants/acme")
    trace = api.post("/api/v1/traces", {"address": "127.0.0.1"})["id"]
    site.connect((token(org="acme"), None), "device")
    assert api.get("/api/v1/client", id="device", tenant="acme")["client"]["username"] == "ann"
    api.post("/api/v1/bans", {"kind": "username", "value": "bob"})
    assert site.login((token(sub="bob"), None), "banned") == BANNED
    await_fact(lambda: api.get("/api/v1/client", id="banned")["disconnects"], "the refusal is recorded")
    assert api.get("/api/v1/client", id="banned")["disconnects"][0]["username"] == "bob"
    assert site.login((token(exp=1), None), "late") == BAD_LOGIN
    await_fact(lambda: "has expired" in ctl.run("why", "late", status=None).stdout, "why names the cause")
    shown = [
        api.request("GET", f"/api/v1/traces/{trace}/download").body,
        api.get("/api/v1/causes"),
        *(api.get("/api/v1/client", id=id) for id in ("late", "banned")),
    ]
    assert b"CONNECT" in shown[0]
    assert "eyJ" not in repr(shown) + "".join(site.broker.lines)


@pytest.mark.parametrize("source", ["jwt", "file"])
def test_a_broken_token_as_the_user_name_is_no_wrong_password(jwt_site, open_site, operator, source):
    dashboard = operator.settings["dashboard"]
    site = jwt_site(dashboard=dashboard) if source == "jwt" else open_site(users_file({"bob": {}}), dashboard=dashboard)
    api = bearer(site.broker, operator.token)
    for name in (f"Bearer {token()}", token()[:60]):
        assert site.login((name, None), "device") == BAD_LOGIN
    await_fact(lambda: len(api.get("/api/v1/client", id="device")["disconnects"]) == 2, "both refusals are recorded")
    assert [end["cause"] for end in api.get("/api/v1/client", id="device")["disconnects"]] == ["token-refused"] * 2


@pytest.mark.parametrize("order", [1, -1])
def test_a_token_as_the_user_name_finds_its_source(start_sources, log_in, tmp_path, order):
    (secret := tmp_path / "secret").write_text(SECRET)
    sources = [
        ("staff", ("file", users_file({"bob": {}}).settings)),
        ("devices", ("jwt", {"secret-file": str(secret), "audience": []})),
    ]
    broker, _ = start_sources(**dict(sources[::order]))
    assert [log_in(broker, *user).reason for user in [(token(), None), ("bob", "bob"), (token(exp=1), None)]] == [
        ACCEPTED,
        ACCEPTED,
        BAD_LOGIN,
    ]
