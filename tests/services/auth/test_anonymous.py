# SPDX-License-Identifier: Apache-2.0
"""`allow-anonymous`: clients without a user name, beside users with passwords."""

import pytest

from harness import unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH, Settings, each

NOBODY = (None, None)
ANONYMOUS = {"allow-anonymous": True, "anonymous-acl": {"public/#": BOTH}}


@pytest.mark.parametrize("name", each())
def test_anonymous_clients_have_their_own_rules_and_users_still_need_passwords(sources, open_site, name):
    site = open_site(sources(name), ANONYMOUS)
    ann = site.user({"plant/#": BOTH})
    for user, allowed in ((NOBODY, [True, False]), (ann, [False, True])):
        client = site.connect(user, client_id := unique("c"))
        assert [may_publish(client, topic) for topic in ("public/a", "plant/a")] == allowed
    assert site.login(NOBODY, client_id) == NOT_AUTHORIZED
    for login in ((ann.name, "wrong"), (ann.name, None), ("unknown", "pw")):
        assert site.login(login) == BAD_LOGIN
    # mosquitto takes an empty user name for none
    assert site.login(("", "pw")) == (ACCEPTED if name == "mosquitto" else BAD_LOGIN)


def test_anonymous_clients_beside_tokens(open_site, tmp_path):
    (tmp_path / "secret").write_text("s" * 32)
    site = open_site(Settings("jwt", {"secret-file": str(tmp_path / "secret"), "audience": []}), ANONYMOUS)
    client = site.connect(NOBODY)
    site.reload()
    assert [may_publish(client, topic) for topic in ("public/a", "plant/a")] == [True, False]
    assert site.login(("ann", "no token")) == BAD_LOGIN


@pytest.mark.parametrize("name", ["redis", "users"])
def test_a_client_id_brings_an_anonymous_client_no_rules(sources, open_site, name):
    more = {"allow-anonymous": True, "auth-mode": 2, "acl-mode": 2} | ({"acl": {"all/#": BOTH}} if name == "users" else {})
    site = open_site(sources(name), more, blacklist={"acl": [{"client": "ops", "filters": {"#": BOTH}}]})
    device = site.user({"plant/#": BOTH})
    nameless = ("", "unused")
    site.source.put(*nameless, {"public/#": BOTH})
    site.user()
    try:
        client = site.connect(NOBODY, "ops")
        assert [may_publish(client, topic) for topic in ("public/a", "plant/a", "all/a")] == [True, False, False]
        reasons = [site.login((None, password), device.name) for password in (None, "wrong", device.password)]
        assert reasons == [BAD_LOGIN, BAD_LOGIN, ACCEPTED]
    finally:
        site.source.put(*nameless, {})
        site.source.delete("")


def test_the_list_bars_anonymous_clients_and_switching_them_off_disconnects_them(open_site):
    site = open_site(None, ANONYMOUS, blacklist={"auth": [{"client": "stolen", "allow": False}]})
    assert site.login(NOBODY, "stolen") == BAD_LOGIN
    client = site.connect(NOBODY)
    site.file.write_text(site.file.read_text().replace("allow-anonymous: true", "allow-anonymous: false"))
    site.reload()
    assert client.await_closed() == NOT_AUTHORIZED
    assert site.login(NOBODY) == BAD_LOGIN
