# SPDX-License-Identifier: Apache-2.0
"""`username-as-client-id`, for a listener and for a role."""

import contextlib

import pytest
import yaml

from harness import V5, V31, V311
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, may_publish
from harness.client import Will
from harness.cluster import running
from harness.http import Api
from harness.servers.provider import token
from harness.sessions import admitted, leave
from harness.transport import listener
from harness.waiting import await_fact
from harness.wire import CONNACK, PUBACK, Wire, connect, persistent, publish, will_of
from services.auth.fleet_site import ROLES, ctl_of, login, users_file
from services.auth.migration import corqtt
from services.auth.test_jwt import jwt_site  # noqa: F401
from services.auth.test_scram import exchange
from services.auth.test_tenants import operator, tenant_site  # noqa: F401

# ruff: noqa: F811

TAKEN_OVER = 0x8E
OWN = {"own/%c": "readwrite"}
NAMES = [f"pump-{number}" for number in range(8)]


def imposing(transport="tcp"):
    return [(transport, listener(transport) | {"username-as-client-id": True})]


def start(open_site, by, transport="tcp", **options):
    """Pumps that get their names as ids by their listener or by their role."""
    if by == "listener":
        source = users_file({name: {} for name in NAMES}, acl=ROLES["pump"]["acl"])
        return open_site(source, listeners=imposing(transport), shards=3, **options)
    source = users_file({name: {"roles": "pump"} for name in NAMES}, roles=ROLES)
    return open_site(source, listeners=[(transport, listener(transport))], shards=3, **options)


@pytest.mark.parametrize("by", ["listener", "role"])
def test_a_device_cannot_take_the_id_of_an_absent_one(open_site, by):
    site = start(open_site, by)
    for name in NAMES[1:]:
        thief = site.connect(login(name), "pump-0", clean=False)
        assert [may_publish(thief, f"plant/{each}/a") for each in ("pump-0", name)] == [False, True]
        assert thief.connack_property("assigned_client_identifier") is None
    owner = site.connect(login("pump-0"), "", clean=False)
    assert owner.fresh and owner.connack_property("assigned_client_identifier") == "pump-0"
    assert site.connect(login("pump-0"), "another", clean=False).resumed
    assert owner.await_closed() == TAKEN_OVER
    with contextlib.closing(Wire(site.broker, V5)) as wire:
        wire.send(connect(V5, "pump-0", username="pump-1", password=b"pump-1", will=will_of(V5, "plant/pump-0/a")))
        assert wire.expect(CONNACK).reason == NOT_AUTHORIZED


@pytest.mark.parametrize(
    ("transport", "version"),
    [("tcp", V311), pytest.param("tls", V5, marks=pytest.mark.full), pytest.param("ws", V31, marks=pytest.mark.full)],
)
def test_packets_behind_connect_follow_the_connection_to_its_shard(open_site, transport, version):
    site = start(open_site, "role", transport)
    for name in NAMES:
        topic = f"plant/{name}/a"
        with contextlib.closing(Wire(site.broker, version)) as wire:
            first = connect(version, "same", username=name, password=name.encode())
            wire.send(first, publish(version, topic, bytes(30_000), qos=1, pid=1, retain=True))
            assert wire.expect(CONNACK).reason == ACCEPTED
            wire.expect(PUBACK)
            wire.subscribe(topic)
            assert len(wire.expect_message().payload) == 30_000


def test_a_listener_refuses_a_name_that_is_no_client_id(spawn):
    broker = spawn(listeners=imposing(), shards=2)
    for name, reason in [(None, NOT_AUTHORIZED), ("", NOT_AUTHORIZED), ("$bridge:a", NOT_AUTHORIZED), ("ann", ACCEPTED)]:
        with contextlib.closing(Wire(broker, V5)) as wire:
            wire.send(connect(V5, "c", username=name))
            assert wire.expect(CONNACK).reason == reason, name
    broker.await_line("it has no user name, which username-as-client-id needs")
    # without the switch, a persistent session of 3.1.1 needs an id
    with contextlib.closing(Wire(broker, V311)) as wire:
        wire.send(connect(V311, "", username="ann", **persistent(V311)))
        assert wire.expect(CONNACK).reason == ACCEPTED


def test_the_name_of_a_certificate_counts_and_no_chosen_name_selects_rules(open_site):
    entries = {"acl": [{"client": "boss", "filters": {"secret": "readwrite"}}]}
    options = {"auth": {"certificate-user": "cn"}, "blacklist": entries, "listeners": imposing("mtls"), "shards": 3}
    client = open_site(users_file({}, acl=OWN), **options).connect(("boss", "ignored"), "boss")
    assert [may_publish(client, topic) for topic in ("own/client", "own/boss", "secret")] == [True, False, False]


def test_the_name_of_a_scram_exchange_counts(open_site):
    site = start(open_site, "listener")
    for name in NAMES[:4]:
        with contextlib.closing(Wire(site.broker, V5)) as wire:
            assert exchange(wire, *login(name))[0].reason == ACCEPTED
            assert (wire.publish(f"plant/{name}/a", qos=1).reason or 0) < 0x80


@pytest.mark.parametrize("by", ["listener", "role"])
def test_a_token_proves_the_id_too(jwt_site, by):
    roles = {"pump": ROLES["pump"] | {"username-as-client-id": by == "role"}}
    site = jwt_site({"roles-claim": "roles", "roles": roles}, shards=3, listeners=imposing() if by == "listener" else None)
    clients = {name: site.connect((token(sub=name, roles="pump"), None), "other") for name in NAMES[:4]}
    site.reload()
    for name, client in clients.items():
        assert [may_publish(client, f"plant/{each}/a") for each in ("other", name)] == [False, True]


def test_a_client_with_another_id_leaves_when_its_role_gets_the_switch(open_site):
    site = open_site(users_file({"ann": {"roles": "pump"}, "bob": {"roles": "pump"}}, roles={"pump": OWN}))
    ann, bob = site.connect(login("ann"), "other"), site.connect(login("bob"), "bob")
    site.file.write_text(yaml.safe_dump(site.source.settings | {"roles": {"pump": {"acl": OWN, "username-as-client-id": True}}}))
    site.reload()
    assert ann.await_closed() == NOT_AUTHORIZED
    assert may_publish(bob, "own/bob")


def left_behind(api, *names):
    """The ids in the note of `status`, and the names for which `why` has the finding."""
    notes = [note for note in api.get("/api/v1/causes")["items"] if note["cause"] == "session-left-behind"]
    causes = {name: [each["cause"] for each in api.get("/api/v1/client", id=name)["findings"]] for name in names}
    noted = [example["id"] for note in notes for example in note["examples"]]
    return noted, [name for name in names if "session-left-behind" in causes[name]]


def test_a_session_under_the_replaced_id_is_named_and_keeps_its_messages(tenant_site):
    rules = {"#": "readwrite"}
    site = tenant_site(users_file({"ann": {"roles": "pump"}, "bob": {"roles": "pump"}}, roles={"pump": rules}), shards=3)

    def switch(is_on):
        roles = {"pump": {"acl": rules, "username-as-client-id": is_on}}
        site.file.write_text(yaml.safe_dump(site.source.settings | {"roles": roles}))
        site.reload()

    device = site.connect(login("ann"), "firmware", clean=False)
    device.subscribe("cmd", qos=1)
    switch(True)
    device.await_closed()
    other = site.connect(login("bob"), "firmware", clean=False)
    other.publish("cmd", b"queued", qos=1)
    assert left_behind(site.api, "bob", "firmware") == ([], [])
    assert "id-replaced" in [each["cause"] for each in site.api.get("/api/v1/client", id="bob")["findings"]]
    assert site.connect(login("ann"), "firmware", clean=False).fresh
    assert left_behind(site.api, "ann", "bob", "firmware") == (["firmware"], ["ann", "firmware"])
    switch(False)
    assert site.connect(login("ann"), "firmware", clean=False).receive().payload == b"queued"
    assert left_behind(site.api, "ann", "firmware") == ([], [])


@pytest.mark.full
def test_a_session_that_is_left_behind_on_another_node_is_named_until_it_ends(tmp_path):
    with running(tmp_path, listeners=[("tcp", listener("tcp")), *imposing()]) as cluster:
        first, second, third = cluster.nodes
        leave(admitted(first, V5, "firmware", username="ann")[0])
        _device, connack = admitted(second.endpoints[1], V5, "firmware", username="ann")
        assert not connack.resumed
        api = Api(third)
        named = (["firmware"], ["ann", "firmware"])
        await_fact(lambda: left_behind(api, "ann", "firmware") == named, "the third node knows that the first client has left")
        api.delete("/api/v1/client/session", id="firmware")
        await_fact(lambda: left_behind(api, "ann") == ([], []), "the note has gone")


def test_no_will_reports_the_state_of_the_id_that_was_sent(open_site):
    site = open_site(users_file({"ann": {}, "bob": {}}, acl={"$SYS/#": "readwrite"}), listeners=imposing())
    watcher = site.connect(login("bob"))
    watcher.subscribe("$SYS/broker/connection/#")
    for sent in ("bridge", "ann"):
        site.client(login("ann"), sent).connect(will=Will(f"$SYS/broker/connection/{sent}/state", b"0")).drop()
    assert watcher.receive().topic == "$SYS/broker/connection/ann/state"


def test_operators_find_a_tenants_client_by_its_user_name(tenant_site, operator, tmp_path):
    site = tenant_site(users_file({"ann": {"tenant": "acme"}, "bob": {}}, acl=OWN), listeners=imposing(), shards=3)
    ctl = ctl_of(site, operator, tmp_path)
    assert may_publish(site.connect(login("ann"), "sent"), "own/ann")
    assert ctl.json("why", "ann", "--tenant=acme", status=None)["client"]["id"] == "ann"
    assert site.login(("bob", "guess"), "sent") == BAD_LOGIN
    await_fact(lambda: "wrong password" in ctl.run("why", "bob", status=None).stdout, "the refusal is under the user name")


@pytest.mark.parametrize(
    ("source", "switch", "owner"),
    [
        ({"users": {"ann": {"acl": OWN}}}, False, "the user ann"),
        ({"users": {"ann": {"acl": OWN}}}, True, None),
        ({"users": {"ann": {"acl": OWN}}, "auth-mode": "clientid", "acl-mode": "clientid"}, False, None),
        ({"users": {"ann": {"acl": {"own/%u/%c": "write", "keys/%c": "deny"}}}}, False, None),
        ({"users": {"ann": {"roles": ["pump", "own"]}}, "roles": ROLES | {"own": OWN}, "acl": OWN}, False, None),
        ({"users": {"ann": {"roles": "own"}}, "roles": ROLES | {"own": OWN}}, False, "the role own"),
        ({"users": {"ann": {"roles": "pump"}, "bob": {"allow": True}}, "roles": ROLES, "acl": OWN}, False, "all users"),
    ],
)
def test_check_names_a_rule_that_trusts_an_unchecked_id(tmp_path, source, switch, owner):
    (tmp_path / "users.yml").write_text(yaml.safe_dump(source))
    auth = {"way": "username", "datasource": "file", "conf-path": "users.yml"}
    listeners = [{"address": "127.0.0.1:1883", "username-as-client-id": switch}]
    (tmp_path / "corqtt.yml").write_text(yaml.safe_dump({"auth": auth, "mqtt": {"listeners": listeners}}))
    done = corqtt("--check", "--conf=corqtt.yml", cwd=tmp_path)
    notes = [line for line in done.stdout.splitlines() if "trusts a client id" in line]
    assert done.returncode == 0, done.stdout
    assert [f'for {owner}, the rule "own/%c"' in note for note in notes] == ([True] if owner else [])
