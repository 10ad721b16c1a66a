# SPDX-License-Identifier: Apache-2.0
"""A withdrawn login ends its connections, and a deleted user's sessions end with it."""

import contextlib

import pytest

from harness import V5, unique
from harness.auth.deployment import ACCEPTED, NOT_AUTHORIZED, killed
from harness.auth.nodes import USERS, Nodes
from harness.auth.sources import BOTH, each, passwd
from harness.login import bearer, dashboard_command
from harness.sessions import leave
from harness.waiting import await_fact
from harness.wire import properties, will_of
from services.auth.test_api import open_api  # noqa: F401
from services.auth.test_deleted_owner import opened
from services.auth.test_passwords import hashing_ns, users_file

# ruff: noqa: F811

ALL = {"#": BOTH}
BRIEF = {"cache": {"ttl": "1s"}}


@pytest.fixture
def stack():
    with contextlib.ExitStack() as wires:
        yield wires


def await_renewals(site, count):
    """Waits until the source has been asked so often."""
    asked = site.broker.metric("corqtt_auth_source_seconds_count")
    await_fact(lambda: site.broker.metric("corqtt_auth_source_seconds_count") >= asked + count, "the clients are renewed")


@pytest.mark.parametrize("acl_mode", [0, 1])
@pytest.mark.parametrize("name", each("redis", "postgresql", "users", "mosquitto"))
def test_a_changed_password_ends_only_its_connections_and_publishes_their_wills(sources, open_site, stack, name, acl_mode):
    site = open_site(sources(name), BRIEF | {"acl-mode": acl_mode})
    stolen, other = site.user(ALL), site.user(ALL)
    watcher, _ = opened(stack, site, other, unique("c"))
    watcher.subscribe("will", 1)
    thief, _ = opened(stack, site, stolen, device := unique("c"), will=will_of(V5, "will", b"gone"))

    replaced = site.user(ALL, name=stolen.name)
    thief.expect_refused(NOT_AUTHORIZED)
    assert watcher.expect_message().payload == b"gone"
    site.broker.await_line(device, "its password was changed")
    wire, connack = opened(stack, site, replaced, device)
    assert (connack.reason, connack.resumed) == (ACCEPTED, True)
    if site.source.server:
        await_renewals(site, 4)
    else:
        site.reload()
    for staying in (wire, watcher):
        staying.expect_alive()


def test_an_edit_of_the_file_is_enough_and_computes_no_slow_hash(open_site, tmp_path):
    site = users_file(open_site, tmp_path, {"ann": "old", "bob": "pw"}, {"cache": {"size": 0}})
    ann, bob = (site.connect(login) for login in (("ann", "old"), ("bob", "pw")))
    two_hashes = hashing_ns(site)
    assert passwd(site.file, "ann", password="new").returncode == 0
    ann.await_closed()
    assert bob.publish("a", qos=1) < 0x80
    assert hashing_ns(site) - two_hashes < two_hashes / 20


def test_an_outage_ends_no_connection(sources, open_site, stack):
    site = open_site(sources("redis"), BRIEF)
    wire, _ = opened(stack, site, site.user(ALL), unique("c"))
    with killed(site.source.server):
        await_fact(lambda: site.broker.metric("corqtt_auth_source_failures_total") >= 2, "renewals fail")
        wire.expect_alive()


def test_a_service_is_not_asked_about_a_login_again(sources, open_site, stack):
    site = open_site(sources("http"), BRIEF)
    wire, _ = opened(stack, site, ann := site.user(ALL), unique("c"))
    site.user(ALL, name=ann.name)
    await_renewals(site, 2)
    wire.expect_alive()
    asked = [request.path for request in site.source.server.requests if request.fields.get("user") == ann.name]
    assert asked.count("/auth") == 1


@pytest.mark.parametrize("mode", ["username", "clientid"])
@pytest.mark.parametrize("name", each("redis", "users"))
def test_deleting_a_user_ends_its_sessions_and_publishes_their_wills(sources, open_api, stack, name, mode):
    site, _ = open_api(sources(name), {"auth-mode": mode, "acl-mode": mode})
    away, online, other = (site.user(ALL) for _ in range(3))
    watcher, _ = opened(stack, site, other, other.name)
    watcher.subscribe("will", 1)
    wires = {}
    for user, delay in ((away, 500), (online, 0)):
        wires[user], _ = opened(stack, site, user, user.name, will=will_of(V5, "will", b"gone", properties(will_delay=delay)))
        wires[user].subscribe("commands", 1)
    wires[away].close()

    for user in (away, online):
        site.ctl.run("users", "delete", user.name, "--yes")
    wires[online].expect_refused(NOT_AUTHORIZED)
    assert [watcher.expect_message().payload for _ in wires] == [b"gone"] * 2
    watcher.publish("commands", b"for the old users", qos=1)
    for user in (away, online):
        site.ctl.run("users", "add", user.name, "--acl=#=3", stdin=user.password)
        _, connack = opened(stack, site, user, user.name)
        assert (connack.reason, connack.resumed) == (ACCEPTED, False)


@pytest.mark.parametrize("mode", ["username", "clientid"])
def test_an_outage_drops_no_delayed_message_and_a_deletion_only_its_users(sources, open_api, stack, mode):
    site, api = open_api(sources("redis"), BRIEF | {"auth-mode": mode, "acl-mode": mode})
    ann, bob = site.user(ALL), site.user(ALL)
    wires = [opened(stack, site, user, user.name)[0] for user in (ann, bob)]
    wires[1].subscribe("job", 1)
    for wire in wires:
        assert wire.publish("$delayed/600/job", qos=1).reason == 0
    assert wires[0].publish("$delayed/1/job", b"due", qos=1).reason == 0
    with killed(site.source.server):
        api.request("DELETE", f"{USERS}/{bob.name}").expect(503)
        await_fact(lambda: site.broker.metric("corqtt_delayed_published_total") == 1, "the message is published")
    assert wires[1].expect_message().payload == b"due"
    api.delete(f"{USERS}/{ann.name}")
    assert [row["client_id"] for row in api.get("/api/v1/delayed")["items"]] == [bob.name]


def test_an_edit_of_the_file_ends_no_session(open_site, stack):
    site = open_site()
    wire, _ = opened(stack, site, ann := site.user(ALL), "device")
    site.delete(ann)
    wire.expect_refused(NOT_AUTHORIZED)
    assert opened(stack, site, site.user(ALL, name=ann.name), "device")[1].resumed


def test_ctl_ends_the_sessions_that_an_edit_has_left(sources, open_api, stack):
    site, _ = open_api(sources("users"))
    site.user(ALL)
    leave(opened(stack, site, ann := site.user(ALL), "device")[0])
    site.delete(ann)
    assert "--yes ends any sessions" in site.ctl.run("users", "delete", ann.name, status=5).stderr
    assert "are ended" in site.ctl.run("users", "delete", ann.name, "--yes", status=5).stderr
    site.ctl.run("users", "add", ann.name, "--acl=#=3", stdin=ann.password)
    assert not opened(stack, site, ann, "device")[1].resumed


def test_a_namesake_that_needs_no_account_keeps_its_session(open_site, tmp_path, stack):
    token = dashboard_command("token", tmp_path / "tokens", "test", "--role=admin")
    listed = {"auth": [{"client": "listed", "allow": True}]}
    site = open_site(blacklist=listed, dashboard={"tokens-file": str(tmp_path / "tokens")})
    leave(opened(stack, site, ann := site.user(ALL), "listed")[0])
    bearer(site.broker, token).delete(f"{USERS}/{ann.name}")
    assert opened(stack, site, ann, "listed")[1].resumed


def test_the_sessions_of_a_deleted_user_end_on_every_node(tmp_path):
    with contextlib.closing(Nodes(tmp_path, {"cp5": "pw", "cp6": "pw"})) as nodes:

        def resumes(place, name):
            wire, connack = nodes.connect(place, name, "pw", f"{name}-{place}")
            with contextlib.closing(wire):
                assert connack.reason == ACCEPTED
                leave(wire)
            return connack.resumed

        assert not any(resumes(place, name) for place in range(3) for name in ("cp5", "cp6"))
        nodes[2].stop()
        nodes.api().delete(f"{USERS}/cp5")
        nodes.api().post(USERS, {"username": "cp5", "password": "pw", "allow": True})
        assert [resumes(place, "cp5") for place in range(2)] == [False, False]
        nodes.start_again(2)
        await_fact(lambda: not nodes.api().get("/api/v1/client", id="cp5-2")["client"], "the returned node ends the session")
        assert not resumes(2, "cp5")
        assert all(resumes(place, name) for place in range(3) for name in ("cp5", "cp6"))


@pytest.mark.full
def test_the_sessions_of_a_deleted_user_end_although_they_are_adopted_later(tmp_path):
    with contextlib.closing(Nodes(tmp_path, {"cp5": "pw", "cp6": "pw"})) as nodes:
        nodes.cluster.await_copies()

        def resumes(place, name):
            wire, connack = nodes.connect(place, name, "pw", name)
            with contextlib.closing(wire):
                assert connack.reason == ACCEPTED
                leave(wire)
            return connack.resumed

        assert not resumes(2, "cp5") and not resumes(2, "cp6")
        nodes[2].kill()
        nodes.cluster.await_ready(0, 1)
        nodes.api().delete(f"{USERS}/cp5")
        nodes.api().post(USERS, {"username": "cp5", "password": "pw", "allow": True})
        assert (resumes(0, "cp5"), resumes(0, "cp6")) == (False, True)
