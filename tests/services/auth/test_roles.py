# SPDX-License-Identifier: Apache-2.0
"""Roles in a users file."""

import contextlib
import re

import pytest
import yaml

from harness import V5
from harness.auth.deployment import NOT_AUTHORIZED, may_publish
from harness.auth.nodes import USERS
from harness.auth.sources import passwd
from harness.broker import ExitedAtStart
from harness.servers.provider import token
from harness.sessions import leave
from harness.transport import listener
from harness.waiting import await_fact
from harness.wire import Wire, opened
from services.auth.fleet_site import ROLES, ctl_of, login, users_file
from services.auth.test_jwt import jwt_site  # noqa: F401
from services.auth.test_tenants import operator, tenant_site  # noqa: F401

# ruff: noqa: F811

RATES = {"slow": {"publish-rate": 5}, "fast": {"publish-rate": 10_000}, "free": {"publish-rate": 0}}


def is_slowed(site, client, count=8):
    """Whether the broker pauses the client during a burst."""

    def pauses():
        return re.findall(r'reason="publish-rate"} ([1-9]\d*)', site.broker.metrics_page())

    before = pauses()
    for _ in range(count):
        client.send("a", qos=0)
    assert may_publish(client, "a")
    return pauses() != before


def test_roles_add_rights_and_no_role_lifts_a_deny(open_site):
    users = {
        "none": {},
        "reads": {"roles": "reader"},
        "both": {"roles": ["reader", "writer"], "acl": {"office": "write"}},
        "limited": {"roles": "writer", "acl": {"plant/a": "deny"}},
    }
    site = open_site(users_file(users, roles=ROLES, acl={"plant/key": "deny", "public": "write"}))
    topics = ("plant/a", "plant/b", "plant/key", "office", "public")
    clients = {name: site.connect(login(name)) for name in users}
    assert {name: [topic for topic in topics if may_publish(client, topic)] for name, client in clients.items()} == {
        "none": ["public"],
        "reads": ["public"],
        "both": ["plant/a", "plant/b", "office", "public"],
        "limited": ["plant/b", "public"],
    }
    clients["reads"].subscribe("plant/#")
    clients["both"].publish("plant/a", qos=1)
    assert clients["reads"].receive().topic == "plant/a"


def test_why_names_a_role_that_the_file_lacks(tenant_site):
    site = tenant_site(users_file({"ann": {"roles": "writer"}}, roles=ROLES))
    ann = site.connect(login("ann"), "device")
    site.file.write_text(yaml.safe_dump(site.source.settings | {"roles": {"writers": ROLES["writer"]}}))
    site.reload()
    assert ann.await_closed() == NOT_AUTHORIZED
    assert site.login(login("ann"), "device") == NOT_AUTHORIZED
    assert [(note["cause"], note["count"]) for note in site.api.get("/api/v1/causes")["items"]] == [("role-unknown", 2)]
    assert "Next step: define the role" in site.api.get("/api/v1/client", id="device")["findings"][0]["text"]


def test_why_finds_the_refused_messages_of_a_user_whose_client_has_left(tenant_site):
    site = tenant_site(users_file({"ann": {"roles": "reader"}}, roles=ROLES))
    with contextlib.closing(Wire(site.broker, V5)) as wire:
        wire.connect("", username="ann", password=b"ann")
        for topic in ("plant/a", "$delayed/5/plant/b"):
            assert wire.publish(topic, qos=1).reason == NOT_AUTHORIZED
        leave(wire)
    finding = site.api.get("/api/v1/client", id="ann")["findings"][0]
    assert finding["cause"] == "publish-refused" and '"plant/b"' in finding["text"]


def test_a_changed_role_applies_at_once_and_a_missing_one_refuses_its_users(open_site):
    site = open_site(users_file({"ann": {"roles": "writer"}, "bob": {"roles": "reader"}}, roles=ROLES))
    ann, bob = site.connect(login("ann")), site.connect(login("bob"))
    site.file.write_text(yaml.safe_dump(site.source.settings | {"roles": {"writer": {"office": "write"}}}))
    site.reload()
    assert bob.await_closed() == NOT_AUTHORIZED
    await_fact(lambda: may_publish(ann, "office") and not may_publish(ann, "plant/a"), "the new rules apply")
    reason, line = site.cause(login("bob"))
    assert reason == NOT_AUTHORIZED and "reader" in line and "is not under roles" in line


def test_a_role_is_slowed_and_its_back_end_is_not(open_site):
    users = {"pump": {"roles": "slow"}, "plain": {}, "both": {"roles": ["slow", "fast"]}, "backend": {"roles": ["free", "slow"]}}
    site = open_site(users_file(users, roles=RATES, acl={"a": "write"}))
    assert [name for name in users if is_slowed(site, site.connect(login(name)))] == ["pump"]


def test_a_role_lifts_the_brokers_rate_and_why_names_its_own(tenant_site, operator, tmp_path):
    users = {"plain": {}, "backend": {"roles": "free"}, "pump": {"roles": "slow", "tenant": "acme"}}
    site = tenant_site(
        users_file(users, roles=RATES, acl={"a": "write"}),
    )
    settings = yaml.safe_load(site.broker.conf.read_text())
    settings["mqtt"]["limits"]["publish-rate"] = 6
    site.broker.conf.write_text(yaml.safe_dump(settings))
    site.reload()
    await_fact(lambda: is_slowed(site, site.connect(login("plain"))), "the broker has a rate")
    assert [name for name in users if is_slowed(site, site.connect(login(name), name))] == ["plain", "pump"]
    assert "its role allows 5 a second" in ctl_of(site, operator, tmp_path).run("why", "pump", "--tenant=acme", status=None).stdout


def test_a_tokens_role_has_a_rate_too(jwt_site):
    site = jwt_site({"roles-claim": "roles", "roles": RATES})
    clients = [site.connect(("ann", token(roles=role, acl={"a": 2}))) for role in ("slow", "fast")]
    assert [is_slowed(site, client) for client in clients] == [True, False]


def test_a_certificates_user_has_roles_unless_it_is_another_tenants_namesake(tenant_site):
    listeners = [("mtls", listener("mtls") | {"tenant": tenant}) for tenant in ("acme", "bolt")]
    source = users_file({"client": {"roles": "writer", "tenant": "acme"}}, roles=ROLES)
    site = tenant_site(source, auth={"certificate-user": "cn"}, listeners=listeners)
    for endpoint, is_allowed in zip(site.broker.endpoints, (True, False), strict=True):
        with contextlib.closing(opened(endpoint)[0]) as wire:
            assert ((wire.publish("plant/a", qos=1).reason or 0) < 0x80) == is_allowed


def test_roles_are_listed_and_given_through_ctl_the_api_and_passwd(tenant_site, operator, tmp_path):
    site = tenant_site(users_file({"ann": {}}, roles=ROLES))
    ctl, ann = ctl_of(site, operator, tmp_path), site.connect(login("ann"))
    assert ctl.table("users", "roles")[1] == ["pump", "yes", "plant/%c/#=3"]
    ctl.run("users", "roles", "ann", "reader", "writer")
    await_fact(lambda: may_publish(ann, "plant/a"), "the role applies")
    ctl.run("users", "add", "bob", "--role=pump", "--tenant=acme", stdin="bob\n")
    assert site.api.put(f"{USERS}/bob", {"allow": True})["roles"] == ["pump"]
    assert [user["roles"] for user in ctl.json("users")] == [["reader", "writer"], ["pump"]]
    question = {"username": "bob", "client_id": "other", "action": "publish", "tenant": "acme"}
    assert [site.api.get("/api/v1/auth/check", topic=f"plant/{name}", **question)["allowed"] for name in ("bob", "other")] == [
        True,
        False,
    ]

    assert "the users file has pump, reader, writer" in ctl.run("users", "roles", "ann", "writr", status=2).stderr
    ctl.run("users", "roles", "ann", status=2)
    ctl.run("users", "roles", "bob", "writer", "--tenant=bolt", status=5)
    ctl.run("users", "roles", "ann", "--clear")
    await_fact(lambda: not may_publish(ann, "plant/a"), "the roles are gone")
    assert "there is no role" in passwd(site.file, "ann", "--keep-password", "--role=writr").stderr
    assert passwd(site.file, "ann", "--keep-password", "--role=writer").returncode == 0
    site.reload()
    await_fact(lambda: may_publish(ann, "plant/a"), "the file's role applies")


@pytest.mark.parametrize(
    ("role", "problem"),
    [
        ({"acl": {"a": 1}, "publish_rate": 5}, "nearest known key is publish-rate"),
        ({"publish-rate": -1}, "expected a whole number"),
    ],
)
def test_a_wrong_role_is_named(open_site, role, problem):
    with pytest.raises(ExitedAtStart, match=problem):
        open_site(users_file({}, roles={"pump": role}))
