# SPDX-License-Identifier: Apache-2.0
"""Tokens of a real Keycloak, and the manual's example for it."""

import contextlib
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import jwt
import pytest
import yaml

from harness import V5, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, may_publish
from harness.auth.sources import Settings
from harness.backup import Operator
from harness.cluster import Cluster
from harness.login import bearer
from harness.manual.examples import Examples
from harness.waiting import await_fact
from harness.wire import CONNACK, Wire, connect
from services.auth.keycloak import AUDIENCE, START_SECONDS, Keycloak, claim
from services.auth.test_tenants import BANNED, tenant_of

pytestmark = [pytest.mark.full, pytest.mark.keycloak, pytest.mark.timeout(START_SECONDS * 2)]
DEVICES = 500


@pytest.fixture(scope="module")
def keycloak(tmp_path_factory):
    with contextlib.closing(Keycloak(tmp_path_factory.mktemp("keycloak"))) as running:
        running.add_device("pump", AUDIENCE, role="sensor")
        yield running


def example(keycloak):
    (block,) = Examples("auth-sources.md")["Keycloak"]
    return Settings("jwt", yaml.safe_load(block.replace("https://login.example.com", keycloak.url).text))


def key_id(user):
    return jwt.get_unverified_header(user[1])["kid"]


def test_the_manuals_example(open_site, keycloak):
    site = open_site(example(keycloak))
    pump = site.connect(keycloak.user("pump"))
    assert [may_publish(pump, topic) for topic in ("plant/pump/flow", "plant/fan/speed")] == [True, False]
    keycloak.add_device("web-shop")
    assert site.login(keycloak.user("web-shop")) == BAD_LOGIN


@pytest.mark.parametrize(
    ("name", "mapper"),
    [
        ("iot.tenant", claim("iot.tenant", "acme")),
        ("organization", claim("organization", '["acme"]', "JSON")),
        ("organization", claim("organization", '{"acme": {"id": "42c3e46f"}}', "JSON")),
    ],
)
def test_a_tenant_and_a_ban(open_site, keycloak, tmp_path, name, mapper):
    operator = Operator(tmp_path)
    site = open_site(example(keycloak), {"tenant-claim": name, "require-tenant": True}, dashboard=operator.settings["dashboard"])
    site.api = bearer(site.broker, operator.token)
    for tenant in ("acme", "bolt"):
        site.api.put(f"/api/v1/tenants/{tenant}")
    keycloak.add_device(device := unique("d"), AUDIENCE, mapper)
    ban = {"kind": "username", "value": device}
    assert site.api.request("POST", "/api/v1/bans", ban).status == 409
    assert tenant_of(site, keycloak.user(device)) == "acme"
    site.api.post("/api/v1/bans", ban, tenant="acme")
    assert site.login(keycloak.user(device)) == BANNED


def test_rules_as_json_in_a_string(open_site, keycloak):
    site = open_site(example(keycloak))
    keycloak.add_device("valve", AUDIENCE, claim("acl", json.dumps({"valves/#": 2})))
    assert may_publish(site.connect(keycloak.user("valve")), "valves/1")
    keycloak.add_device("typo", AUDIENCE, claim("acl", "valves/#"))
    reason, line = site.cause(keycloak.user("typo"))
    assert reason == NOT_AUTHORIZED and "claim acl cannot be read" in line


def test_a_key_that_is_deleted_ends_its_clients(open_site, keycloak):
    site = open_site(example(keycloak), {"refresh-interval": "1s"})
    leaked = site.connect(old := keycloak.user("pump"))
    keycloak.rotate()
    other = site.connect(keycloak.user("pump"))
    keycloak.withdraw(key_id(old))
    assert leaked.await_closed() == NOT_AUTHORIZED
    assert may_publish(other, "plant/pump/flow")


def log_in(node, user):
    with contextlib.closing(Wire(node, V5)) as wire:
        wire.send(connect(V5, unique("device"), username=user[0], password=user[1].encode()))
        return wire.expect(CONNACK).reason


def test_three_nodes_through_a_rotation_and_an_outage(keycloak, tmp_path):
    """The last test, since it ends Keycloak."""
    (tmp_path / "jwt.yml").write_text(yaml.safe_dump(example(keycloak).settings))
    auth = {"way": 1, "datasource": "jwt", "conf-path": str(tmp_path / "jwt.yml")}
    cluster = Cluster(3, directory=tmp_path, at_once=True, level="info", more={"auth": auth})

    rotated = threading.Event()

    def device(number):
        if number == DEVICES // 2:
            keycloak.rotate()
            rotated.set()
        # however long the rotation takes, each node must meet the new key before the outage
        assert number < DEVICES * 3 // 4 or rotated.wait(120)
        user = keycloak.user("pump")
        return key_id(user), log_in(cluster.nodes[number % 3], user)

    try:
        cluster.await_ready()
        cluster.await_votes()
        with ThreadPoolExecutor(8) as pool:
            keys, reasons = zip(*pool.map(device, range(DEVICES)), strict=True)
        print(f"{reasons.count(ACCEPTED)} of {DEVICES} admitted, by key: {[keys.count(key) for key in dict.fromkeys(keys)]}")
        assert (len(set(keys)), set(reasons)) == (2, {ACCEPTED})

        user = keycloak.user("pump")
        keycloak.close()
        cluster.nodes[2].stop()
        cluster.bring_back(2)
        cluster.await_ready(2)
        assert log_in(cluster.nodes[2], user) == ACCEPTED
        await_fact(lambda: cluster.nodes[2].metric("corqtt_auth_stale_key_sets") == 1, "the set counts as stale")
    finally:
        cluster.kill()
