# SPDX-License-Identifier: Apache-2.0
"""Creating is not replacing: `If-None-Match: *` and `If-Match: *` for tenants and bans.

services/auth/test_creating.py has the users.
"""

import types

import pytest
import yaml

from harness import unique
from harness.auth.plant import settings
from harness.backup import url
from harness.broker import SpawnedBroker
from harness.cluster import running
from harness.ctl import Ctl
from harness.login import bearer
from harness.preconditions import BANS, CHANGE, CREATE, TENANTS, USERS, winner


@pytest.fixture(scope="module", params=[1, pytest.param(3, marks=pytest.mark.full)], ids=["one-node", "three-nodes"])
def site(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("creating")
    blocks, token = settings(directory)
    (directory / "token").write_text(token)

    def of(nodes):
        ctl = Ctl(directory, url(nodes[-1]), "--token-file", directory / "token")
        return types.SimpleNamespace(apis=[bearer(node, token) for node in nodes], ctl=ctl)

    if request.param == 1:
        broker = SpawnedBroker(conf=yaml.safe_dump(blocks))
        yield of([broker])
        broker.stop()
        return
    with running(directory, store="memory", more=blocks) as cluster:
        cluster.await_ready()
        yield of(cluster.nodes)


def bans_of(api, value):
    return [(ban["reason"], ban["expires_at"] is None) for ban in api.get(BANS, search=value)["items"]]


def test_a_tenant_is_created_once_and_no_change_brings_it_back(site):
    path = f"{TENANTS}/{unique('t')}"
    number = winner(site.apis, "PUT", path, lambda number: {"quotas": {"sessions": number + 1}})
    assert [api.get(path)["quotas"]["sessions"] for api in site.apis] == [number + 1] * len(site.apis)
    assert site.apis[-1].request("PUT", path, {"quotas": {"sessions": 50}}, CHANGE).expect(200)["quotas"]["sessions"] == 50

    site.apis[0].delete(path)
    for api in site.apis:
        assert api.request("PUT", path, {"quotas": {"sessions": 60}}, CHANGE).expect(412)["error"] == "it is gone"
        api.request("GET", path).expect(404)
    assert site.apis[0].put(path)["state"] == "active"


@pytest.mark.parametrize("kind", ["client_id", "username"])
def test_a_ban_is_created_once_and_replaced_only_without_the_header(site, kind):
    api, ban = site.apis[0], {"kind": kind, "value": unique("pump")}
    api.request("POST", BANS, ban, CHANGE).expect(412)
    number = winner(site.apis, "POST", BANS, lambda number: ban | {"reason": f"no. {number}"})
    assert bans_of(api, ban["value"]) == [(f"no. {number}", True)]
    api.post(BANS, ban | {"seconds": 600})
    assert bans_of(api, ban["value"]) == [("", False)]


def test_ctl_asks_before_it_replaces_a_ban(site):
    name = unique("pump")
    site.ctl.run("ban", name)
    assert "is banned already" in site.ctl.run("ban", name, "--for=10m", status=6).stderr
    assert bans_of(site.apis[0], name) == [("", True)]
    site.ctl.run("ban", name, "--for=10m", "--yes")
    assert bans_of(site.apis[-1], name) == [("", False)]


def test_a_user_of_a_users_file_is_created_once(site):
    name = unique("u")
    winner(site.apis, "POST", USERS, lambda number: {"username": name, "password": f"secret-{number}"})


def test_an_entity_tag_is_refused_and_changes_nothing(site):
    path = f"{TENANTS}/{unique('t')}"
    for headers in ({"If-Match": '"1"'}, CREATE | CHANGE):
        site.apis[0].request("PUT", path, {}, headers).expect(400)
    site.apis[0].request("GET", path).expect(404)
