# SPDX-License-Identifier: Apache-2.0
"""Deleting, disabling or banning a publisher through the broker drops its delayed messages, and nothing else does."""

import concurrent.futures
import contextlib
import shutil

import pytest

from harness import V5
from harness.auth.nodes import USERS
from harness.auth.site import UsersSite
from harness.sessions import await_adoption, leave, payloads_so_far
from harness.site import dropped
from harness.traffic.delayed import DAY, await_waiting, listed, schedule
from harness.wire import PUBACK, publish

BANS, BLACKLIST = "/api/v1/bans", "/api/v1/mqtt/blacklist"
CLEAN = {"clean": True, "block": None}


def add_ann(api):
    api.post(USERS, {"username": "ann", "password": "ann", "allow": True})
    api.post(f"{USERS}/ann/acl", {"topic": "#", "access": 3})


def ban(kind, value, **more):
    return lambda api: api.post(BANS, {"kind": kind, "value": value, **more}), lambda api: api.delete(BANS, kind=kind, value=value)


# How the login of ann's client `pump` is withdrawn, and given back.
WAYS = {
    "deletion": (lambda api: api.delete(f"{USERS}/ann"), add_ann),
    "bar": (lambda api: api.put(f"{USERS}/ann", {"allow": False}), lambda api: api.put(f"{USERS}/ann", {"allow": True})),
    "user-ban": ban("username", "ann"),
    "id-ban-with-an-end": ban("client_id", "pump", seconds=600),
    "blacklist": (lambda api: api.post(f"{BLACKLIST}/pump"), lambda api: api.delete(f"{BLACKLIST}/pump")),
}


@pytest.fixture
def start(stack, tmp_path):
    users = {"ann": {}, "bob": {}, "eve": {"tenant": "acme"}}
    return lambda size, **options: stack.enter_context(UsersSite(tmp_path / "site", size, users, **options))


def delay(site, place, user, client_id, *messages, **login):
    """The client leaves no session. Each message is its seconds and its payload."""
    wire = site.log_in(place, user, client_id, **login, **CLEAN)
    schedule(wire, [(secs, "job", payload) for secs, payload in messages])
    leave(wire)


def payloads(site, **query):
    return sorted(row["payload"] for row in listed(site, limit=1000, **query))


def await_drops(site, count):
    site.until(lambda: dropped(site.living, "login-withdrawn") == count, f"{count} drops are counted")


def test_each_way_drops_the_old_messages_on_all_nodes_and_none_of_a_later_login(start, size):
    site = start(size)
    (reader := site.log_in(0, "bob", "reader")).subscribe("job", 1)
    delay(site, -1, "bob", "other", (DAY, b"bob"))
    for done, (way, (withdraw, give_back)) in enumerate(WAYS.items(), 1):
        for place in site.places:
            delay(site, place, "ann", "pump", (600, b"old"), (400 * DAY, b"old"))
        withdraw(site.api())
        give_back(site.api())
        delay(site, -1, "ann", "pump", (0, way.encode()))
        assert payloads(site, filter="job", user="ann") in ([], [way])
        assert reader.expect_message().payload == way.encode()
        await_drops(site, done * 2 * size)
    await_waiting(site, 1)
    assert payloads(site) == ["bob"]


@pytest.mark.parametrize("way", ["deletion", "bar", "user-ban"])
def test_a_client_that_publishes_until_it_is_disconnected_leaves_none(start, way):
    site = start(1)
    wire = site.log_in(0, "ann", "pump")
    schedule(wire, [(DAY, "job", b"first")])
    with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.suppress(OSError):
        withdrawing = pool.submit(WAYS[way][0], site.api())
        while True:
            wire.send(publish(V5, f"$delayed/{DAY}/job", b"more", qos=1, pid=1))
            if (answer := wire.receive()) is None or answer.kind != PUBACK:
                break
    withdrawing.result()
    assert payloads(site) == []
    await_waiting(site, 0)


def test_only_the_tenants_own_user_or_id_loses_its_messages(start, size):
    site = start(size)
    for tenant in (None, "acme", "bolt"):
        delay(site, -1, "ann", "pump", (DAY, b"ann"), tenant=tenant)
        delay(site, -1, "bob", "valve", (DAY, b"bob"), tenant=tenant)
        delay(site, -1, "eve", "meter", (DAY, b"eve"), tenant=tenant, by_token=tenant != "acme")
    site.api().post(BANS, {"kind": "username", "value": "ann", "tenant": "acme"})
    site.api().post(BANS, {"kind": "client_id", "value": "valve", "tenant": "bolt"})
    site.api().delete(f"{USERS}/eve")
    await_drops(site, 3)
    left = [payloads(site), payloads(site, tenant="acme"), payloads(site, tenant="bolt")]
    assert left == [["ann", "bob", "eve"], ["bob"], ["ann", "eve"]]
    # the listeners have put this user into both tenants
    site.api().delete(f"{USERS}/bob")
    await_drops(site, 5)


def test_a_deletion_spares_a_namesake_of_another_source_and_a_ban_does_not(start, size):
    site = start(size)
    (reader := site.log_in(0, "bob", "reader")).subscribe("job", 1)
    delay(site, -1, "ann", "pump", (DAY, b"file"))
    delay(site, -1, "ann", "phone", (DAY, b"token"), (3, b"due"), by_token=True)
    site.api().delete(f"{USERS}/ann")
    assert reader.expect_message().payload == b"due"
    await_drops(site, 1)
    site.restart()
    assert payloads(site) == ["token"]
    site.api().post(BANS, {"kind": "username", "value": "ann"})
    await_waiting(site, 0)


def test_an_edit_of_the_file_a_new_password_and_a_ban_of_an_address_drop_none(start, size):
    site = start(size)
    wires = [site.log_in(-1, user, user) for user in ("ann", "bob")]
    for wire in wires:
        schedule(wire, [(DAY, "job", b"kept")])

    def slip(content):
        del content["users"]["ann"]
        content["users"]["bob"]["allow"] = False

    site.edit(slip)
    for wire in wires:
        wire.expect_refused(0x87)
    site.api().put(f"{USERS}/bob", {"password": "another"})
    site.api().post(BANS, {"kind": "address", "value": "127.0.0.1"})
    assert payloads(site) == ["kept", "kept"]
    # the same step through the broker makes up for it
    site.api().put(f"{USERS}/bob", {"allow": False})
    await_drops(site, 1)


def test_a_crash_revives_none_and_drops_no_later_one(start, size):
    site = start(size)
    delay(site, -1, "ann", "pump", *[(DAY, b"old")] * 300)
    for step in WAYS["user-ban"]:
        step(site.api())
    delay(site, -1, "ann", "pump", (DAY, b"new"))
    site.restart()
    await_waiting(site, 1)
    assert payloads(site) == ["new"]
    assert site.api().get(BANS)["items"] == site.api().get(BLACKLIST) == []


@pytest.mark.full
@pytest.mark.parametrize("fate", ["returns", "adopted"])
def test_those_of_a_node_that_is_down_are_not_published_although_the_ban_is_lifted(start, fate):
    site = start(3)
    (reader := site.log_in(0, "bob", "reader")).subscribe("job", 1)
    site.cluster.await_copies()
    delay(site, 2, "ann", "pump", (DAY, b"old"), (5, b"old"))
    delay(site, 2, "bob", "valve", (5, b"bob"))
    site.nodes[2].kill()
    site.cluster.await_ready(0, 1)
    for step in WAYS["user-ban"]:
        step(site.api())
    delay(site, 1, "ann", "pump", (DAY, b"new"))
    if fate == "returns":
        site.start(2)
    else:
        shutil.rmtree(site.directory / "2")
        await_adoption(site.cluster, 2)
    await_drops(site, 2)
    await_waiting(site, 1)
    assert reader.expect_message().payload == b"bob"
    assert payloads_so_far(reader, site.log_in(0, "bob", "marker"), "job", 1) == []
