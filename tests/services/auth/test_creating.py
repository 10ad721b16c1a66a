# SPDX-License-Identifier: Apache-2.0
"""Creating a user replaces none, and a change brings none back, in each source that can be written."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN
from harness.auth.sources import BOTH, READ, each
from harness.login import bearer, dashboard_command
from harness.preconditions import CHANGE, CREATE, winner
from services.auth.test_api import GRANTS, NO_EXPIRY, USERS


@pytest.fixture
def open_brokers(sources, open_site, tmp_path):
    """Returns a site, and an admin's API of each broker. A server gets two, which know nothing of each other."""

    def start(name):
        source, tokens = sources(name), tmp_path / "tokens"
        if name in GRANTS:
            source.server.sql(GRANTS[name])
        token = dashboard_command("token", tokens, "test", "--role=admin")
        sites = [open_site(source, NO_EXPIRY, dashboard={"tokens-file": str(tokens)}) for _ in range(2 if source.server else 1)]
        return sites[0], [bearer(site.broker, token) for site in sites]

    return start


@pytest.mark.parametrize("name", each("redis", "postgresql", "mariadb", "users"))
def test_one_of_many_callers_creates_a_user_and_nobody_brings_it_back(open_brokers, name):
    site, apis = open_brokers(name)
    api, user = apis[0], unique("u")

    def body(number):
        return {"username": user, "password": f"secret-{number}", "allow": True}

    api.request("POST", USERS, body(0), CHANGE).expect(412)
    number = winner(apis, "POST", USERS, body)
    assert [site.login((user, f"secret-{each}")) for each in (number, number + 1)] == [ACCEPTED, BAD_LOGIN]
    assert api.put(f"{USERS}/{user}", {"password": "other"}) == {"username": user, "allow": True}
    assert api.post(USERS, {"username": user, "password": "third"}) == {"username": user, "allow": False}
    api.request("POST", USERS, body(0), CREATE).expect(412)
    api.request("POST", USERS, body(0), CHANGE).expect(200)
    assert site.login((user, "secret-0")) == ACCEPTED

    apis[-1].delete(f"{USERS}/{user}")
    api.request("PUT", f"{USERS}/{user}", {"allow": True}).expect(404)
    assert user not in [listed["username"] for listed in api.get(USERS)]


def test_a_change_in_redis_does_not_bring_back_what_another_broker_deletes_meanwhile(open_brokers):
    site, (editor, deleter) = open_brokers("redis")
    for _ in range(20):
        user, together = site.user({"a/#": READ}).name, threading.Barrier(2)

        def change(user=user, together=together):
            together.wait()
            changes = [(f"{USERS}/{user}", {"allow": True}), (f"{USERS}/{user}/acl", {"topic": "a/#", "access": BOTH})]
            return {editor.request("PUT", path, body).status for path, body in changes * 2}

        with ThreadPoolExecutor(1) as pool:
            statuses = pool.submit(change)
            together.wait()
            deleter.delete(f"{USERS}/{user}")
        assert statuses.result() <= {200, 404}
        assert user not in [listed["username"] for listed in editor.get(USERS)]
        assert editor.get(f"{USERS}/{user}/acl") == []
