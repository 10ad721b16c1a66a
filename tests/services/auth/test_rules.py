# SPDX-License-Identifier: Apache-2.0
"""Which rule decides, and what the broker says about that."""

import pytest
import yaml

from harness import V5
from harness.auth.deployment import NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH, DENY, READ, WRITE, each
from harness.backup import Operator
from harness.client import World
from harness.ctl import Ctl
from harness.login import bearer
from harness.site import Site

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


COMMON = {"telemetry/#": WRITE, "config/#": READ, "config/key": DENY}


def test_a_common_grant_takes_no_right_away(open_site):
    site = open_site(more={"acl": COMMON})
    backend, device = site.connect(site.user({"#": BOTH})), site.connect(site.user({"own": BOTH}))
    assert (backend.subscribe("telemetry/#", qos=1), device.subscribe("config/#", qos=1)) == ([1], [1])
    for sender, receiver, prefix in ((device, backend, "telemetry"), (backend, device, "config")):
        topics = [f"{prefix}/{number}" for number in range(10)]
        assert all(may_publish(sender, topic) for topic in topics)
        assert [receiver.receive().topic for _ in topics] == topics
    assert not may_publish(backend, "config/key") and not may_publish(device, "config/1")
    assert device.subscribe("telemetry/#") == [NOT_AUTHORIZED]


def test_the_start_names_the_users_who_gain_and_a_copied_rule_keeps_the_limit(open_site):
    rules = {"backend": {"#": BOTH}, "limited": {"#": BOTH, **COMMON}, "pump": {"pumps/#": BOTH}}
    users = {name: {"password": "pw", "acl": acl} for name, acl in rules.items()}
    site = open_site(more={"password-hash": 0, "users": users, "acl": COMMON})
    for common in ("telemetry/#", "config/#"):
        site.broker.await_line("WARN", common, "their own rules allow there: backend; ")
    assert [may_publish(site.connect((name, "pw")), "config/1") for name in rules] == [True, False, False]


@pytest.mark.parametrize("name", each("users", "redis", "http"))
def test_a_leading_wildcard_grants_no_dollar_topic(open_site, sources, name):
    site = open_site(sources(name))
    plain, named = site.connect(site.user({"#": BOTH})), site.connect(site.user({"#": BOTH, "$SYS/#": READ}))
    refused = ["$SYS/#", "$SYS/brokers/+/clients/#", "$share/g/$SYS/#", "$sparkplug/#", "$queue/a"]
    assert plain.subscribe(*refused, "$share/g/a/#") == [NOT_AUTHORIZED] * len(refused) + [0]
    # a delayed message is judged by its real topic
    assert [may_publish(plain, topic) for topic in ("$own", "$delayed/1/$own", "$delayed/1/b")] == [False, False, True]
    assert named.subscribe("$SYS/broker/version") == [0]
    assert named.receive().topic == "$SYS/broker/version"


def test_a_leading_wildcard_still_refuses_dollar_topics(open_site, tmp_path):
    operator = Operator(tmp_path)
    site = open_site(dashboard=operator.settings["dashboard"])
    user = site.user({"#": BOTH, "$own/#": BOTH, "+/+/key": DENY, "+/settings": READ})
    topics = ("$own/a", "$own/a/key", "$own/settings", "$other")
    assert [may_publish(site.connect(user), topic) for topic in topics] == [True, False, False, False]
    answer = bearer(site.broker, operator.token).get("/api/v1/auth/check", username=user.name, topic="$SYS/#", action="subscribe")
    assert not answer["allowed"] and "needs a rule that begins with $" in answer["reason"]


def test_comqtts_prefixes_and_a_list_entry_without_filters_include_dollar_topics(open_site, tmp_path):
    operator, entries = Operator(tmp_path), [{"filters": {"closed": DENY}}, {"username": "root"}]
    site = open_site(more={"prefix-match": True}, blacklist={"acl": entries}, dashboard=operator.settings["dashboard"])
    for user in (site.user({"#": READ}), site.user(name="root")):
        assert site.connect(user).subscribe("$SYS/#") == [0]
        question = {"username": user.name, "topic": "$tenants/acme/x", "action": "subscribe"}
        assert "as an ordinary topic" in bearer(site.broker, operator.token).get("/api/v1/auth/check", **question)["reason"]


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.full)])
def test_presence_events_need_a_rule_that_names_them(tmp_path, size):
    rules = {"plain": {"#": BOTH}, "named": {"#": BOTH, "$SYS/brokers/#": READ}}
    users = {"password-hash": 0, "users": {name: {"password": "pw", "acl": acl} for name, acl in rules.items()}}

    class OwnFiles(Site):
        def settings_of(self, place):
            (file := tmp_path / f"users{place}.yml").write_text(yaml.safe_dump(users))
            return {"auth": {"way": 1, "datasource": "file", "conf-path": str(file)}, "events": {"topics": True}}

    with OwnFiles(tmp_path / "site", size) as site:

        def connect(place, name, client_id):
            world = World(site.nodes[place], V5)
            site.callback(world.close)
            client = world.client(client_id)
            client.paho.username_pw_set(name, "pw")
            return client.connect()

        readers = [connect(0, name, name) for name in rules]
        assert [reader.subscribe("$SYS/brokers/+/clients/pump/+") for reader in readers] == [[NOT_AUTHORIZED], [0]]
        connect(-1, "plain", "pump")
        assert readers[1].receive().topic.endswith("/clients/pump/connected")


@pytest.mark.parametrize("name", each("users", "redis"))
def test_a_login_by_client_id_gets_nothing_from_its_user_name(open_site, sources, name):
    site = open_site(sources(name), {"auth-mode": 2, "acl-mode": 2}, blacklist={"acl": [{"filters": {"listed/%u": BOTH}}]})
    device = site.user({"cp/%u/#": BOTH, "own/%c": BOTH})
    client = site.connect(("cp2", device.password), device.name)
    assert [may_publish(client, topic) for topic in ("cp/cp2/a", "listed/cp2", f"own/{device.name}")] == [False, False, True]
    assert list(client.subscribe("cp/cp2/#")) == [NOT_AUTHORIZED]
