# SPDX-License-Identifier: Apache-2.0
"""An id that `username-as-client-id` gives to a user of the file is refused to other clients."""

import pytest

from harness.auth.deployment import ACCEPTED, NOT_AUTHORIZED
from harness.auth.site import UsersSite
from harness.sessions import leave
from harness.transport import listener
from services.auth.fleet_site import login, users_file
from services.auth.test_name_as_id import imposing

ROLES = {"pump": {"acl": {"#": "readwrite"}, "username-as-client-id": True}}
USERS = {"pump-1": {"roles": ["pump"]}, "pump-2": {}, "pump-3": {"roles": ["pump"], "tenant": "acme"}, "ann": {}}
CLEAN = {"clean": True, "block": None}


@pytest.fixture(params=[1, pytest.param(3, marks=pytest.mark.full)], ids=["single", "cluster"])
def site(request, tmp_path):
    with UsersSite(tmp_path / "site", request.param, USERS, roles=ROLES, **{"allow-anonymous": True}) as started:
        yield started


def reason(site, place, *login, **settings):
    wire = site.attempt(place, *login, **settings)
    if wire.connack.reason == ACCEPTED:
        leave(wire)
    return wire.connack.reason


def test_other_users_tokens_and_anonymous_clients_of_its_tenant_are_refused(site):
    for place in site.places:
        for user, by_token in [("ann", False), ("ann", True), ("pump-1", True), (None, False)]:
            for kind in ({}, CLEAN):
                assert reason(site, place, user, "pump-1", by_token=by_token, **kind) == NOT_AUTHORIZED, (user, by_token)
    site.until(lambda: site.says("username-as-client-id gives the client id to another user"), "status names the cause")
    assert not site.log_in(-1, "pump-1", "any").connack.resumed
    found = [reason(site, 0, "ann", "pump-3", tenant, **CLEAN) for tenant in (None, "acme", "bolt")]
    assert found == [ACCEPTED, NOT_AUTHORIZED, ACCEPTED]


def test_it_follows_the_file_and_an_existing_session_keeps_its_owner(site):
    (wire := site.log_in(0, "ann", "pump-2")).subscribe("news", 1)
    leave(wire)

    def swap(content):
        content["users"]["pump-2"]["roles"] = content["users"]["pump-1"].pop("roles")

    site.edit(swap)
    for place in site.places:
        site.until(lambda at=place: reason(site, at, "ann", "pump-1", **CLEAN) == ACCEPTED, "the edit frees the id")
    for place in reversed(site.places):
        assert site.log_in(place, "ann", "pump-2").connack.resumed
    assert reason(site, 0, "pump-2", "any") == NOT_AUTHORIZED
    site.ctl().run("kick", "pump-2", "--end-session", "--yes")
    assert reason(site, 0, "ann", "pump-2") == NOT_AUTHORIZED
    assert reason(site, 0, "pump-2", "any") == ACCEPTED


def test_a_listener_reserves_the_names_at_the_other_listeners(open_site):
    site = open_site(users_file({"ann": {}, "bob": {}}), listeners=[*imposing(), ("tcp", listener("tcp"))])
    ids = ("ann", "bob", "other")
    found = [site.login(login("bob"), client_id, endpoint=site.broker.endpoints[1]) for client_id in ids]
    assert found == [NOT_AUTHORIZED, ACCEPTED, ACCEPTED]
    assert site.login(login("bob"), "ann") == ACCEPTED
