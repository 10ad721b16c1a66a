# SPDX-License-Identifier: Apache-2.0
"""Which rule decides, and what the broker says about that."""

import pytest

from harness.auth.deployment import NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH, DENY, READ, each
from harness.backup import Operator
from harness.ctl import Ctl
from harness.login import bearer

KEYS = {"plant/#": READ, "office/#": READ, "+/+/key": DENY, "office/lobby/key": READ}


def test_a_deny_does_not_depend_on_the_length_of_a_name(open_site, tmp_path):
    operator = Operator(tmp_path)
    site = open_site(dashboard=operator.settings["dashboard"])
    user, writer = site.user(KEYS), site.connect(site.user({"#": BOTH}))
    writer.publish("office/safe/key", b"retained", qos=1, retain=True)
    reader = site.connect(user)
    reasons = [reason for each in ("plant/#", "office/#", "office/+/key") for reason in reader.subscribe(each)]
    assert reasons == [0, 0, NOT_AUTHORIZED]
    for topic in ("plant/door/key", "office/door/key", "office/lobby/key", "office/door/state"):
        assert may_publish(writer, topic)
    assert [reader.receive().topic for _ in range(2)] == ["office/lobby/key", "office/door/state"]
    question = {"username": user.name, "topic": "office/door/key", "action": "subscribe"}
    answer = bearer(site.broker, operator.token).get("/api/v1/auth/check", **question)
    assert (answer["allowed"], answer["rule"]["topic"]) == (False, "+/+/key")


def test_an_own_rule_beats_a_common_grant_but_not_a_common_deny(open_site, tmp_path):
    operator = Operator(tmp_path)
    site = open_site(more={"acl": {"fleet/cmd": READ, "fleet/key": DENY}}, dashboard=operator.settings["dashboard"])
    backend, device = site.user(), site.user()
    ctl = Ctl(tmp_path, "--url=http://{}:{}".format(*site.broker.http), "--token-file", operator.token_file)
    assert "warning" not in ctl.run("users", "acl", backend.name, "--acl=fleet/cmd=readwrite").stderr
    said = ctl.run("users", "acl", backend.name, "--acl=fleet/key=readwrite").stderr
    assert "the common rule fleet/key=deny wins over fleet/key" in said
    client = site.connect(backend)
    assert [may_publish(client, topic) for topic in ("fleet/cmd", "fleet/key")] == [True, False]
    assert not may_publish(site.connect(device), "fleet/cmd")


@pytest.mark.parametrize("name", each("users", "redis"))
def test_a_login_by_client_id_gets_nothing_from_its_user_name(open_site, sources, name):
    site = open_site(sources(name), {"auth-mode": 2, "acl-mode": 2}, blacklist={"acl": [{"filters": {"listed/%u": BOTH}}]})
    device = site.user({"cp/%u/#": BOTH, "own/%c": BOTH})
    client = site.connect(("cp2", device.password), device.name)
    assert [may_publish(client, topic) for topic in ("cp/cp2/a", "listed/cp2", f"own/{device.name}")] == [False, False, True]
    assert list(client.subscribe("cp/cp2/#")) == [NOT_AUTHORIZED]
