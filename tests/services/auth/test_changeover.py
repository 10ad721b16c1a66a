# SPDX-License-Identifier: Apache-2.0
"""A user's old password works beside the new one until its end."""

import contextlib

import pytest
import yaml

from harness import V5
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED
from harness.auth.nodes import USERS, Nodes
from harness.auth.sources import Settings, passwd
from harness.wire import Wire, opened, will_of
from services.auth.fleet_site import ctl_of, users_file
from services.auth.test_scram import exchange
from services.auth.test_tenants import operator, tenant_site  # noqa: F401

# ruff: noqa: F811

CHANGEOVER = f"{USERS}/ann/changeover"
EVERYTHING = {"#": 3}


def admitted(site, *passwords):
    return [password for password in passwords if site.login(("ann", password)) == ACCEPTED]


def connected(site, password, **settings):
    return contextlib.closing(opened(site.broker, username="ann", password=password.encode(), **settings)[0])


def change_file(site, *flags, password=""):
    done = passwd(site.file, "ann", *flags, password=password)
    assert done.returncode == 0, done.stderr
    site.reload()


@pytest.mark.parametrize("scheme", [0, 4, "auto"])
def test_the_old_password_and_its_connections_end_together(tenant_site, operator, tmp_path, scheme):
    site = tenant_site(Settings("file", {"password-hash": scheme, "acl": EVERYTHING}))
    ctl = ctl_of(site, operator, tmp_path)
    ctl.run("users", "add", "ann", stdin="first")
    with connected(site, "first", will=will_of(V5, "gone")) as before:
        assert "works until" in ctl.run("users", "passwd", "ann", "--keep-old=7d", stdin="second").stderr
        assert admitted(site, "first", "second", "third") == ["first", "second"]
        site.broker.await_line("logs in with the old password", "ann")
        assert ctl.table("users")[0][-1] == "OLD PASSWORD UNTIL"
        with connected(site, "first") as during, connected(site, "second") as new:
            new.subscribe("gone")
            before.expect_alive()
            ctl.run("users", "passwd", "ann", "--keep-password", "--keep-old=1s")
            before.expect_refused(NOT_AUTHORIZED)
            during.expect_refused(NOT_AUTHORIZED)
            assert new.expect_message().topic == "gone"
            new.expect_alive()
    assert admitted(site, "first", "second") == ["second"]
    assert site.api.get(USERS) == [{"username": "ann", "allow": True}]
    ctl.run("users", "passwd", "ann", "--keep-password", "--keep-old=1h")
    assert admitted(site, "first", "second") == ["first", "second"]


def test_a_third_password_is_refused_unless_it_replaces_both(tenant_site):
    site = tenant_site(users_file({"ann": {}}))
    assert site.api.request("PUT", CHANGEOVER, {"seconds": 60}).expect(409)["error"] == "no old password"
    site.api.request("PUT", f"{USERS}/bob/changeover", {"password": "b", "seconds": 60}).expect(404)
    assert site.api.put(CHANGEOVER, {"password": "second", "seconds": 600})["old_password_until"].endswith("Z")
    third = {"password": "third", "seconds": 600}
    assert site.api.request("PUT", CHANGEOVER, third).expect(409)["error"] == "changeover running"
    assert "at most two" in passwd(site.file, "ann", "--keep-old=1h", password="third").stderr
    site.api.request("PUT", CHANGEOVER, {"pasword": "third", "seconds": 600}).expect(400)
    site.api.put(f"{USERS}/ann", {"allow": False})
    assert admitted(site, "ann", "second") == []
    site.api.put(f"{USERS}/ann", {"allow": True})
    assert admitted(site, "ann", "second", "third") == ["ann", "second"]
    with connected(site, "ann") as old:
        site.api.put(f"{USERS}/ann", {"password": "third"})
        old.expect_refused(NOT_AUTHORIZED)
    assert admitted(site, "ann", "second", "third") == ["third"]


def test_a_lost_new_password_is_replaced_and_the_old_one_stays(tenant_site, operator, tmp_path):
    site = tenant_site(users_file({"ann": {}}))
    ctl = ctl_of(site, operator, tmp_path)
    with connected(site, "ann") as old:
        ctl.run("users", "passwd", "ann", "--keep-old=1h", stdin="lost")
        assert "--replace-new" in ctl.run("users", "passwd", "ann", "--keep-old=1h", stdin="second", status=1).stderr
        ctl.run("users", "passwd", "ann", "--keep-old=1h", "--replace-new", stdin="second")
        assert admitted(site, "ann", "lost", "second") == ["ann", "second"]
        change_file(site, "--keep-old=1h", "--replace-new", password="third")
        assert admitted(site, "ann", "second", "third") == ["ann", "third"]
        old.expect_alive()


@pytest.mark.parametrize(
    ("keys", "passwords"),
    [
        ({"old-password": "old", "old-password-until": "2100-01-01T00:00:00Z"}, ["ann", "old"]),
        ({"old-password": "old", "old-password-until": "2020-01-01T00:00:00Z"}, ["ann"]),
        ({"old-password-until": "2100-01-01T00:00:00Z"}, ["ann"]),
    ],
)
def test_a_file_may_be_written_by_hand(tenant_site, keys, passwords):
    site = tenant_site(users_file({"ann": keys}))
    assert admitted(site, "ann", "old") == passwords
    for until in {}, {"old-password-until": "next week"}:
        site.file.write_text(yaml.safe_dump(users_file({"ann": {"old-password": "old", **until}}).settings))
        assert "users.ann.old-password-until" in site.reload()


@pytest.mark.parametrize(("scheme", "flags"), [(0, []), ("auto", ["--hash=scram"])], ids=["plain", "verifier"])
def test_scram_takes_both_passwords(tenant_site, scheme, flags):
    def reasons():
        for password in "first", "second", "third":
            with contextlib.closing(Wire(site.broker, V5)) as wire:
                yield exchange(wire, "ann", password)[0].reason

    site = tenant_site(Settings("file", {"password-hash": scheme}))
    change_file(site, *flags, password="first")
    change_file(site, *flags, "--keep-old=1h", password="second")
    assert list(reasons()) == [ACCEPTED, ACCEPTED, BAD_LOGIN]
    with contextlib.closing(Wire(site.broker, V5)) as old:
        exchange(old, "ann", "first")
        change_file(site, "--keep-password", "--keep-old=0s")
        old.expect_refused(NOT_AUTHORIZED)
    assert list(reasons()) == [BAD_LOGIN, ACCEPTED, BAD_LOGIN]


def test_all_nodes_have_the_changeover(tmp_path):
    with contextlib.closing(Nodes(tmp_path, {"ann": "first"})) as nodes, contextlib.ExitStack() as stack:
        wires = [stack.enter_context(contextlib.closing(nodes.connect(at, "ann", "first", f"c{at}")[0])) for at in range(3)]
        nodes.ctl(1).run("users", "passwd", "ann", "--keep-old=1h", stdin="second")
        nodes.join(nodes.first_text)
        assert all(nodes.admits(place, "ann", password) for place in range(4) for password in ("first", "second"))
        for wire in wires:
            wire.expect_alive()
        nodes.passwd(2, "ann", "--keep-password", "--keep-old=1s")
        nodes.reload(2)
        for wire in wires:
            wire.expect_refused(NOT_AUTHORIZED)
        nodes.await_all("ann", "first", admit=False)
        nodes.await_all("ann", "second", admit=True)
