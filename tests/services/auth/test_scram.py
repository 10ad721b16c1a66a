# SPDX-License-Identifier: Apache-2.0
"""SCRAM-SHA-256, with the client of the package scramp."""

import contextlib
import re

import pytest
from scramp import ScramClient

from harness import V5, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED
from harness.auth.sources import WRITE, Settings
from harness.broker import ROOT
from harness.wire import AUTH, CONNACK, DISCONNECT, Wire, connect, packet, properties

METHOD = "SCRAM-SHA-256"
CONTINUE, REAUTHENTICATE, BAD_METHOD = 0x18, 0x19, 0x8C
PASSWORD = "pässwörd-密码"
VECTORS = [line.split("\t") for line in (ROOT / "src/auth/src/password/vectors.tsv").read_text().splitlines()]
STORED = {kind: stored for kind, _, password, stored in VECTORS if password == PASSWORD}


@pytest.fixture(params=[("0", "0"), ("auto", "scram-sha-256")], ids=["plain", "verifier"])
def site(request, open_site):
    scheme, kind = request.param
    user = {"password": STORED[kind]}
    users = {"a,n=n": user, "bob": {**user}, "barred": {**user, "allow": False}}
    settings = {"password-hash": scheme, "users": users, "acl": {"own/%u": WRITE}}
    return open_site(Settings("file", settings), blacklist={"auth": [{"username": "bob", "client": "stolen"}]})


@pytest.fixture
def open_wire():
    with contextlib.ExitStack() as stack:
        yield lambda site: stack.enter_context(contextlib.closing(Wire(site.broker, V5)))


def block(message):
    return properties(auth_method=METHOD, **({} if message is None else {"auth_data": message.encode()}))


def auth(reason, message):
    return packet(AUTH, 0, bytes([reason]) + block(message))


def first_in_connect(message, client_id=None):
    return connect(V5, client_id or unique("c"), username="ignored", block=block(message))


def exchange(wire, user, password, first=first_in_connect):
    """Returns the broker's last packet and its challenge. If the broker accepts, its own proof is checked."""
    client = ScramClient([METHOD], user, password)
    wire.send(first(client.get_client_first()))
    challenge = wire.expect(AUTH)
    assert (challenge.reason, challenge.properties["auth_method"]) == (CONTINUE, METHOD)
    client.set_server_first(challenge.properties["auth_data"].decode())
    wire.send(auth(CONTINUE, client.get_client_final()))
    last = wire.receive()
    if last.reason == ACCEPTED:
        client.set_server_final(last.properties["auth_data"].decode())
    return last, challenge.properties["auth_data"].decode()


def test_the_user_of_the_exchange_logs_in(site, open_wire):
    wire = open_wire(site)
    connack, _ = exchange(wire, "a,n=n", PASSWORD)
    assert (connack.kind, connack.reason) == (CONNACK, ACCEPTED)
    assert wire.publish("own/a,n=n", qos=1).reason < 0x80
    assert wire.publish("own/ignored", qos=1).reason == NOT_AUTHORIZED
    assert site.login(("bob", PASSWORD)) == ACCEPTED


def test_the_first_message_may_follow_connect(site, open_wire):
    wire = open_wire(site)
    wire.send(first_in_connect(None))
    assert wire.expect(AUTH).reason == CONTINUE
    assert exchange(wire, "bob", PASSWORD, lambda message: auth(CONTINUE, message))[0].reason == ACCEPTED


def test_an_unknown_user_fails_like_a_wrong_password(site, open_wire):
    forms = set()
    for user, password in [("bob", "wrong"), ("nobody", PASSWORD), ("barred", PASSWORD)]:
        attempts = [exchange(open_wire(site), user, password) for _ in range(2)]
        assert {(last.kind, last.reason) for last, _ in attempts} == {(CONNACK, BAD_LOGIN)}
        [(salt, rounds)] = {re.search(r",s=(.*),i=(\d+)$", challenge).groups() for _, challenge in attempts}
        forms.add((len(salt), rounds))
    assert len(forms) == 1


def test_the_list_and_a_malformed_message_end_the_exchange(site, open_wire):
    for first in [first_in_connect("n,,n=bob,r=nonce", "stolen"), first_in_connect("p=tls-unique,,n=bob,r=nonce")]:
        wire = open_wire(site)
        wire.send(first)
        assert wire.expect(CONNACK).reason == BAD_LOGIN


@pytest.mark.parametrize(("user", "password"), [("bob", "wrong"), ("a,n=n", PASSWORD)])
def test_reauthentication_needs_the_same_user_and_its_password(site, open_wire, user, password):
    def again(message):
        return auth(REAUTHENTICATE, message)

    wire = open_wire(site)
    exchange(wire, "bob", PASSWORD)
    last, _ = exchange(wire, "bob", PASSWORD, again)
    assert (last.kind, last.reason) == (AUTH, ACCEPTED)
    assert wire.publish("own/bob", qos=1).reason < 0x80
    last, _ = exchange(wire, user, password, again)
    assert (last.kind, last.reason) == (DISCONNECT, NOT_AUTHORIZED)


def test_a_source_with_other_hashes_does_not_offer_the_method(open_site, open_wire):
    wire = open_wire(open_site())
    wire.send(first_in_connect("n,,n=bob,r=nonce"))
    assert wire.expect(CONNACK).reason == BAD_METHOD
