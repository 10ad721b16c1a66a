# SPDX-License-Identifier: Apache-2.0
"""A request that names a tenant changes no other, and one that names none does what it reports."""

import contextlib

import pytest
import yaml

from harness import V5
from harness.backup import Operator, url
from harness.bridges.brokers import bridge, rule
from harness.ctl import Ctl
from harness.login import bearer
from harness.problems import LETTERS
from harness.servers.receiver import Receiver
from harness.sessions import leave
from harness.tenants import ADMINISTRATIVE_ACTION, TENANTS, listeners, put
from harness.waiting import until
from harness.wire import persistent

PUMP = {"username": "pump", "password": b"x"}
RULE = {"topic": "#", "access": 0}
OF_ACME = {"id": "device", "topic": "kept", "username": "pump", "filter": "%23", "name": "acme"}
# by method and path: the body and the query that are meant for acme; None for a route of the whole broker
CALLS = {
    "POST /api/v1/mqtt/clients/{id}/disconnect": ({}, {}),
    "DELETE /api/v1/cluster/clients/{id}/session": ({}, {}),
    "POST /api/v1/client/disconnect": ({}, {"id": "device"}),
    "DELETE /api/v1/client/session": ({}, {"id": "sleeper"}),
    "DELETE /api/v1/client/queue": ({}, {"id": "sleeper"}),
    "DELETE /api/v1/prune/sessions": ({}, {"match": "*", "as_of": "2100-01-01T00:00:00Z"}),
    "DELETE /api/v1/prune/retained": ({}, {"filter": "#", "as_of": "2100-01-01T00:00:00Z"}),
    "DELETE /api/v1/group/backlog": ({}, {"group": "g", "filter": "kept"}),
    "DELETE /api/v1/delayed": ({}, {"filter": "#"}),
    "DELETE /api/v1/mqtt/retained/{topic}": ({}, {}),
    "POST /api/v1/mqtt/message": ({"topic_name": "$tenants/acme/kept", "payload": "new", "retain": True, "qos": 1}, {}),
    "POST /api/v1/bans": ({"kind": "username", "value": "pump"}, {}),
    "DELETE /api/v1/bans": ({}, {"kind": "client_id", "value": "banned"}),
    "POST /api/v1/mqtt/blacklist/{id}": ({}, {}),
    "DELETE /api/v1/mqtt/blacklist/{id}": ({}, {}),
    "POST /api/v1/cluster/blacklist/{id}": ({}, {}),
    "DELETE /api/v1/cluster/blacklist/{id}": ({}, {}),
    "POST /api/v1/traces": ({"client_id": "device"}, {}),
    "POST /api/v1/traces/{id}/stop": ({}, {}),
    "DELETE /api/v1/traces/{id}": ({}, {}),
    "POST /api/v1/webhooks/{name}/test": ({}, {}),
    "POST /api/v1/sinks/{name}/try": ({"topic": "t", "payload": "1"}, {}),
    "DELETE /api/v1/dead-letters/messages": ({}, {"source": "bridge/acme"}),
    "POST /api/v1/dead-letters/resend": ({}, {"source": "bridge/acme"}),
    "PUT /api/v1/tenants/{name}": ({"state": "suspended"}, {}),
    "DELETE /api/v1/tenants/{name}": ({}, {}),
    "POST /api/v1/auth/check": ({"username": "pump", "topic": "t", "action": "publish"}, {}),
    "POST /api/v1/auth/import": ({}, {}),
    "POST /api/v1/auth/users": ({"username": "pump", "password": "y", "allow": True}, {}),
    "PUT /api/v1/auth/users/{username}": ({"password": "y"}, {}),
    "DELETE /api/v1/auth/users/{username}": ({}, {}),
    "PUT /api/v1/auth/users/{username}/changeover": ({"password": "y", "seconds": 0}, {}),
    "POST /api/v1/auth/users/{username}/acl": (RULE, {}),
    "PUT /api/v1/auth/users/{username}/acl": (RULE, {}),
    "DELETE /api/v1/auth/users/{username}/acl/{filter}": ({}, {}),
    **dict.fromkeys(f"POST /api/v1/{path}" for path in ("reload", "scrub", "cluster/nodes", "cluster/peers", "cluster/rebalance")),
    **dict.fromkeys(f"POST /api/v1/node/{{name}}/{step}" for step in ("drain", "undrain", "adopt")),
    **dict.fromkeys(f"DELETE /api/v1/{path}" for path in ("node/{name}", "cluster/peers/{name}", "cluster/rebalance")),
    "DELETE /api/v1/cluster/backlogs/{name}": None,
    "DELETE /api/v1/outputs/{name}": None,
    **dict.fromkeys(("PUT /api/v1/auth/roles/{name}", "DELETE /api/v1/auth/roles/{name}", "POST /api/v1/auth/share")),
}
# they concern the caller's own login
OF_CALLER = {f"POST /dashboard/{path}" for path in ("login", "logout", "profile/password")}
# a body's `tenant` is where this route is to move the user
MOVES_USER = "PUT /api/v1/auth/users/{username}"


@pytest.fixture
def operator(tmp_path):
    return Operator(tmp_path)


@pytest.fixture
def settings(operator, tmp_path):
    users = {name: {"password": "x", "acl": {"#": 3}} for name in ("pump", "plain")}
    users["pump"]["tenant"] = "acme"
    (tmp_path / "users.yml").write_text(yaml.safe_dump({"password-hash": 0, "users": users}))
    return {"auth": {"way": 1, "datasource": "file", "conf-path": str(tmp_path / "users.yml")}, **operator.settings}


@pytest.fixture
def start(spawn, operator, settings):
    def start_node(**more):
        node = spawn(listeners=listeners(), conf=yaml.safe_dump(settings | more))
        for name in TENANTS[1:]:
            put(node, name, token=operator.token)
        return node

    return start_node


@pytest.fixture
def ctl_of(operator, tmp_path):
    return lambda node: Ctl(tmp_path, url(node), "--token-file", operator.token_file)


@pytest.mark.parametrize("is_cluster", [False, pytest.param(True, marks=pytest.mark.full)])
def test_no_changing_route_touches_another_tenant(start, start_cluster, spawn, clients, operator, settings, is_cluster):
    receiver = clients.enter_context(contextlib.closing(Receiver().open()))
    small = bridge(spawn().port, rule("large"), tenant="acme", name="acme", max_packet_size=100)
    more = {"mqtt": {"bridges": [small]}, "events": {"webhooks": [receiver.webhook(name="acme", tenant="acme")]}}
    node = start_cluster(more=settings | more, token=operator.token).nodes[0] if is_cluster else start(**more)
    api = bearer(node, operator.token)
    sleeper = clients.connect(node, None, "sleeper", **PUMP, **persistent(V5))
    sleeper.subscribe("kept", 1)
    sleeper.subscribe("$share/g/kept", 1)
    leave(sleeper)
    until(lambda: api.get("/api/v1/bridges")[0]["state"], "connected".__eq__, "the bridge is connected")
    device = clients.connect(node, None, "device", **PUMP)
    device.publish("kept", b"old", qos=1, retain=True)
    device.publish("large", bytes(200), qos=1)
    device.publish("$delayed/3600/kept", b"later", qos=1)
    api.post("/api/v1/bans", {"kind": "client_id", "value": "banned"}, tenant="acme")
    trace = api.post("/api/v1/traces", {"client_id": "device"}, tenant="acme")["id"]
    until(lambda: api.get(LETTERS, tenant="acme"), bool, "acme has a dead letter")

    def state():
        device.expect_alive()
        leave(clients.connect(node, None, "newcomer", **PUMP))
        routes = ("bans", "mqtt/retained", "auth/users", "auth/users/pump/acl", "dead-letters", "delayed")
        return {
            **{route: api.get(f"/api/v1/{route}", tenant="acme") for route in routes},
            "queue": api.get("/api/v1/client/queue", id="sleeper", tenant="acme")["items"],
            "backlog": api.get("/api/v1/group/backlog", group="g", filter="kept", tenant="acme")["items"],
            "traces": [(each["id"], each["running"]) for each in api.get("/api/v1/traces", tenant="acme")],
            "tests": [event for event in receiver.events if event["event"] == "webhook.test"],
        }

    before, paths = state(), api.get("/openapi.json")["paths"]
    changing = {f"{method.upper()} {path}" for path, item in paths.items() for method in item if method != "get"}
    assert changing - OF_CALLER == set(CALLS)
    for route, call in CALLS.items():
        method, path = route.split()
        path, (body, query) = path.format(**OF_ACME | ({"id": trace} if "/traces/" in path else {})), call or ({}, {})
        answers = [api.request(method, path, body, tenant="bolt", **query)]
        answers += [api.request(method, path, body | {"tenant": "bolt"}, **query)] if route != MOVES_USER else []
        for answer in answers:
            assert answer.status < 500, (route, answer.body)
            assert call or b"whole broker" in answer.body, (route, answer.body)
            assert "/auth/users" not in path or answer.status in (404, 409), (route, answer.body)
        assert state() == before, route


def test_ctl_changes_no_user_of_another_tenant(start, ctl_of, clients):
    ctl = ctl_of(node := start())
    for words in (["delete", "pump", "--yes"], ["passwd", "pump", "--generate"], ["acl", "pump", "--acl=#=0"], ["acl", "plain"]):
        assert "the tenant bolt has no user" in ctl.run("users", *words, "--tenant=bolt", status=5).stderr
    assert "the tenant bolt has no user" in ctl.run("ban", "--user", "pump", "--tenant=bolt", status=5).stderr
    assert "outside this tenant" in ctl.run("users", "add", "pump", "--generate", "--tenant=bolt", status=1).stderr
    assert clients.connect(node, None, "c", **PUMP).publish("t", qos=1).reason < 0x80
    ctl.run("users", "acl", "pump", "--acl=a=1", "--tenant=acme")
    ctl.run("users", "delete", "pump", "--yes", "--tenant=acme")
    assert [user["username"] for user in ctl.json("users")] == ["plain"]


def test_a_ban_without_a_tenant_bans_or_fails(start, ctl_of, clients):
    ctl = ctl_of(node := start())
    assert "--tenant acme" in ctl.run("ban", "--user=pump", status=1).stderr
    of_listener = clients.connect(node, "bolt", "device", username="plain", password=b"x")
    for words in (["--user=plain"], ["device"]):
        assert "--tenant bolt" in ctl.run("ban", *words, status=1).stderr
    assert ctl.json("ban") == []
    outside = clients.connect(node, None, "device", username="plain", password=b"x")
    ctl.run("ban", "--user=plain")
    outside.expect_refused(ADMINISTRATIVE_ACTION)
    of_listener.expect_alive()
    ctl.run("ban", "--user=plain", "--tenant=bolt")
    of_listener.expect_refused(ADMINISTRATIVE_ACTION)


def test_why_shows_a_wrong_password_in_the_tenant(start, ctl_of, clients):
    ctl = ctl_of(node := start())
    for listener_of, client_id, user in ((None, "by-account", "pump"), ("acme", "by-listener", "plain")):
        assert clients.attempt(node, listener_of, client_id, username=user, password=b"wrong").connack.reason
        node.await_line(client_id, "refused")
        assert "wrong password" in ctl.run("why", client_id, "--tenant=acme", status=1).stdout
        ctl.run("why", client_id, "--tenant=bolt", status=5)


def test_a_name_is_used_again_only_after_a_question(start, ctl_of, operator):
    ctl = ctl_of(node := start())
    for name in TENANTS[1:]:
        ctl.run("tenants", "delete", name, "--yes")
    refusal = bearer(node, operator.token).request("PUT", "/api/v1/tenants/acme")
    assert "the users pump," in refusal.expect(409)["detail"]
    assert "the users pump," in ctl.run("tenants", "add", "acme", status=6).stderr
    ctl.run("tenants", "show", "acme", status=5)
    ctl.run("tenants", "add", "acme", "--yes")
    warning = ctl.run("tenants", "add", "bolt").stderr.splitlines()[0]
    assert warning.startswith("warning: clients of the deleted bolt") and "the listener" in warning


def test_adding_a_tenant_to_the_memory_store_warns(spawn, tmp_path):
    node = spawn(arguments=["--storage-way=memory"])
    assert "a restart forgets" in Ctl(tmp_path, url(node)).run("tenants", "add", "acme").stderr
