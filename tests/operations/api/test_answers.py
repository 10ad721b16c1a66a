# SPDX-License-Identifier: Apache-2.0
"""The answers about bans, access, payloads and diagnoses agree with what clients meet."""

import base64
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from harness import V5, unique
from harness import wire as packets
from harness.auth.plant import Devices, refused_subscription, settings
from harness.backup import url
from harness.broker import SpawnedBroker
from harness.ctl import Ctl
from harness.login import bearer
from harness.sessions import leave
from harness.waiting import until
from operations.api.routes import publish

BANS, CHECK, CLIENT, USERS = "/api/v1/bans", "/api/v1/auth/check", "/api/v1/client", "/api/v1/auth/users"
BAD_LOGIN, NOT_AUTHORIZED, BANNED = 0x86, 0x87, 0x8A
CLEAN = {"clean": True, "block": None}
WORKERS = {"group": "workers", "filter": "jobs"}


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    directory = tmp_path_factory.mktemp("answers")
    blocks, token = settings(directory)
    (directory / "token").write_text(token)
    broker = SpawnedBroker(conf=yaml.safe_dump(blocks | {"mqtt": {"shared": {"declared": [WORKERS]}}}), shards=2)
    yield broker, bearer(broker, token), Ctl(directory, url(broker), "--token-file", directory / "token")
    broker.stop()


@pytest.fixture
def devices():
    with Devices() as made:
        yield made


@pytest.fixture
def user(served):
    """The name of a new user, whose password is that of the devices."""
    name = unique("u")
    served[1].post(USERS, {"username": name, "password": "s3cret-word", "allow": True})
    return name


def reason_of_publish(wire, topic):
    wire.send(packets.publish(V5, topic, b"1", qos=1, pid=wire.pid()))
    return wire.expect(packets.PUBACK).reason


def test_a_ban_with_a_pasted_space_says_whom_it_misses(served, devices):
    (broker, _, ctl), name = served, unique("pump")
    pump = devices.connect(broker, name)
    assert f'white space, so "{name}" is not banned' in ctl.run("ban", f"{name} ").stdout
    pump.expect_alive()
    assert devices.attempt(broker, f"{name} ")[1] == BANNED
    assert "note" not in ctl.json("ban", name)


def test_lifting_a_ban_names_the_bans_that_still_hold(served, devices, user):
    (broker, api, ctl), name = served, unique("pump")

    def lift(kind, value):
        return [(ban["kind"], ban["value"]) for ban in api.delete(BANS, kind=kind, value=value)["remaining"]]

    pump = devices.connect(broker, name, username=user)
    for kind, value in (("client_id", name), ("username", user), ("address", "192.0.2.0/24"), ("address", "192.0.2.7")):
        api.post(BANS, {"kind": kind, "value": value})
    pump.expect_refused(0x98)
    assert lift("username", user) == [("client_id", name)]
    assert devices.attempt(broker, name, user)[1] == BANNED
    api.post(BANS, {"kind": "username", "value": user})
    assert f"the ban of the username {user} still holds" in ctl.run("ban", name, "--lift").stderr
    assert lift("username", user) == []
    devices.connect(broker, name, username=user)
    assert [lift("address", "192.0.2.7"), lift("address", "192.0.2.0/24")] == [[("address", "192.0.2.0/24")], []]


def test_check_says_what_the_broker_does(served, devices, user):
    (broker, api, _), name = served, unique("pump")

    def check(topic, action="publish"):
        found = api.get(CHECK, username=user, client_id=name, topic=topic, action=action)
        return found["allowed"], found["source"]

    for topic in ("#", "$SYS/#"):
        api.post(f"{USERS}/{user}/acl", {"topic": topic, "access": 3})
    pump, state, deep = devices.connect(broker, name, username=user), f"$SYS/broker/connection/{name}/state", "a/" * 200
    assert [check(topic) for topic in ("a", state, "$SYS/x")] == [(True, "file"), (True, "file"), (False, "broker")]
    assert [reason_of_publish(pump, topic) < 0x80 for topic in ("a", state, "$SYS/x")] == [True, True, False]
    assert check("$tenants/acme/x") == (False, "file")
    assert [check(deep), check(deep, "subscribe")] == [(False, "broker")] * 2
    pump.send(packets.subscribe(V5, pump.pid(), (deep, 1)))
    assert pump.expect(packets.SUBACK).codes == [0x8F]

    for kind, value in (("username", user), ("client_id", name)):
        api.post(BANS, {"kind": kind, "value": value})
        assert (check("a"), devices.attempt(broker, name, user)[1]) == ((False, "ban"), BANNED)
        api.delete(BANS, kind=kind, value=value)
    assert check("a") == (True, "file")


def test_check_knows_the_tenant_of_a_user(served, devices, user):
    (broker, api, _), tenant = served, unique("t")

    def outcomes():
        found = api.get(CHECK, username=user, topic="plant/a", action="publish")
        return found["allowed"], devices.attempt(broker, unique(), user)[1]

    api.put(f"/api/v1/tenants/{tenant}")
    assert api.put(f"{USERS}/{user}", {"tenant": tenant}) == {"username": user, "allow": True, "tenant": tenant}
    assert outcomes() == (True, 0)
    assert api.get(CLIENT, id=user)["in_tenants"] == [tenant]
    api.put(f"/api/v1/tenants/{tenant}", {"state": "suspended"})
    assert outcomes() == (False, NOT_AUTHORIZED)
    api.put(f"/api/v1/tenants/{tenant}", {"state": "active"})
    api.post(BANS, {"kind": "username", "value": user}, tenant=tenant)
    assert outcomes() == (False, BANNED)
    api.delete(f"/api/v1/tenants/{tenant}")


def test_a_tenant_shows_its_use_of_subscriptions_and_of_bytes_a_second(served, devices, user):
    (broker, api, _), path = served, f"/api/v1/tenants/{(tenant := unique('t'))}"
    api.put(path, {"quotas": {"subscriptions": 5, "bytes_per_second": 1 << 30}})
    api.put(f"{USERS}/{user}", {"tenant": tenant})
    pump = devices.connect(broker, unique(), "plant/commands", username=user)
    pump.publish("plant/a", b"x", qos=1)
    with ThreadPoolExecutor(1) as pool:
        asked = pool.submit(api.get, path)
        while not asked.done():
            pump.publish("plant/a", b"x" * 1000, qos=1)
    usage = asked.result()["usage"]
    assert (usage["subscriptions"], usage["bytes_per_second"] >= 1000) == (1, True)
    api.delete(path)


def test_a_job_and_a_queued_message_can_be_read_whole(served, devices):
    (broker, api, _), name, payloads = served, unique("pump"), [os.urandom(22 << 10) for _ in range(3)]

    def bytes_of(page):
        return [base64.b64decode(message["payload_base64"]) for message in page["items"]]

    leave(devices.connect(broker, name, f"plant/{name}"))
    for payload in payloads:
        for topic in ("jobs", f"plant/{name}"):
            publish(api, topic, base64.b64encode(payload).decode(), payload_encoding="base64", qos=1)
    jobs, queue = api.get("/api/v1/group/backlog", **WORKERS), api.get(f"{CLIENT}/queue", id=name)
    assert bytes_of(jobs) == bytes_of(queue) == [payload[: 16 << 10] for payload in payloads]

    def read_all():
        whole = [api.get("/api/v1/group/backlog/message", id=job["id"], **WORKERS) for job in jobs["items"]]
        whole += [api.get(f"{CLIENT}/queue", id=name, sequence=message["sequence"]) for message in queue["items"]]
        return [bytes_of(page) for page in whole]

    assert read_all() == [[payload] for payload in payloads] * 2
    api.delete("/api/v1/group/backlog", **WORKERS)
    api.delete(f"{CLIENT}/queue", id=name)
    assert read_all() == [[]] * 6


@pytest.mark.parametrize("stays", [True, False], ids=["connected", "gone"])
def test_a_denial_has_a_time_and_the_rule_that_decides_now(served, devices, user, stays):
    (broker, api, _), name, rules = served, unique("pump"), f"{USERS}/{user}/acl"

    def finding():
        return next(found for found in api.get(CLIENT, id=name)["findings"] if found["cause"] == "publish-refused")

    api.post(rules, {"topic": "yard/#", "access": 0})
    pump = devices.connect(broker, name, username=user, **CLEAN)
    assert reason_of_publish(pump, "yard/gate") == NOT_AUTHORIZED
    if not stays:
        leave(pump)
    first = finding()
    assert (first["severity"], first["at"]) == ("error", api.get(CLIENT, id=name)["problems"][0]["at"])
    assert first["about"] == {"kind": "rules", "username": user, "client_id": name, "action": "publish", "topic": "yard/gate"}
    assert 'Rule: "yard/# (deny)"' in first["text"]

    api.delete(f"{rules}/yard/%23")
    assert 'Rule: "no rule matches"' in finding()["text"]
    api.post(rules, {"topic": "yard/#", "access": 3})
    mended = finding()
    assert (mended["severity"], mended["at"], mended["about"]) == ("info", first["at"], None)
    assert ("Rule:" in mended["text"], "allow that now" in mended["text"]) == (False, True)


def test_a_refused_subscription_that_is_allowed_now_still_has_to_be_repeated(served, devices, user):
    (broker, api, ctl), name = served, unique("pump")
    refused_subscription(devices.connect(broker, name, username=user), "yard/#")
    api.post(f"{USERS}/{user}/acl", {"topic": "yard/#", "access": 1})
    assert "it has to subscribe again" in ctl.run("why", name).stdout


def test_why_finds_the_clients_of_a_user(served, devices, user):
    broker, api, ctl = served
    devices.connect(broker, f"{user}-lookalike")
    pump = devices.connect(broker, "", "plant/commands", username=user, **CLEAN)
    (generated,) = (client["id"] for client in ctl.json("why", user)["clients_of_user"])
    done = ctl.run("why", user)
    assert (f"is the user of the client {generated}" in done.stderr, "Online with 1 subscription" in done.stdout) == (True, True)

    devices.connect(broker, second := unique("pump"), username=user)
    assert {found["about"]["id"] for found in api.get(CLIENT, id=user)["findings"]} == {generated, second}
    assert all(f'client "{each}" is online' in ctl.run("why", user).stdout for each in (generated, second))
    leave(pump)
    until(lambda: api.get(CLIENT, id=user)["clients_of_user"], lambda left: len(left) == 1, "the clean session has ended")


def test_why_of_a_user_without_a_client_explains_its_last_refusal(served, devices, user):
    broker, api, ctl = served
    api.put(f"{USERS}/{user}", {"password": "another-word"})
    assert devices.attempt(broker, unique("generated"), user)[1] == BAD_LOGIN
    assert "error: Its login from 127.0.0.1" in ctl.run("why", user, status=1).stdout
