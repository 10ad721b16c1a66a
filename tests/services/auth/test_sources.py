# SPDX-License-Identifier: Apache-2.0
"""The same cases against every source."""

import subprocess
import urllib.request

import pytest

from harness import DEADLINE, V5, V311, VERSION_NAMES, unique
from harness.auth.deployment import ACCEPTED, BAD_LOGIN, NOT_AUTHORIZED, may_publish
from harness.auth.sources import BOTH, DENY, READ, WRITE, each, peppered
from harness.servers import databases
from harness.waiting import await_fact

pytestmark = pytest.mark.parametrize("name", each())
both_versions = pytest.mark.parametrize("version", [V311, V5], ids=VERSION_NAMES.get)


@pytest.fixture
def site(open_site, sources, name):
    return open_site(sources(name))


@both_versions
def test_only_the_right_password_of_an_allowed_user_logs_in(site, version):
    ann, barred = site.user(), site.user(allow=False)
    assert site.connect(ann, version=version).connected
    refused = BAD_LOGIN if version == V5 else 5
    wrong = [ann.password + "x", ann.password[:-1], ann.password.upper(), peppered(ann.password), "", None]
    for user in [*((ann.name, password) for password in wrong), barred, ("nobody", ann.password), (None, None)]:
        assert site.login(user, version=version) == refused, user
    assert site.broker.metric("corqtt_auth_logins_total", result="accepted") == 1
    assert site.broker.metric("corqtt_auth_logins_total", result="refused") == len(wrong) + 3
    assert site.broker.metric("corqtt_auth_source_failures_total") == 0


@both_versions
def test_rules_decide_subscriptions_publishes_and_deliveries(site, version):
    admin = site.connect(site.user({"#": BOTH}))
    rules = {"in/#": READ, "in/key": DENY, "out/+": WRITE, "own": BOTH}
    ann = site.connect(site.user(rules), version=version)
    refused = NOT_AUTHORIZED if version == V5 else 0x80
    assert ann.subscribe("in/#", "own", "out/+", "other", qos=1) == [1, 1, refused, refused]

    for topic in ("in/key", "in/last"):
        admin.publish(topic, qos=1)
    assert ann.receive().topic == "in/last"

    admin.subscribe("#", qos=1)
    for topic in ("in/a", "out/a/b", "own/below", "other"):
        assert ann.publish(topic, qos=1) == (NOT_AUTHORIZED if version == V5 else 0)
    ann.publish("out/last", qos=1)
    assert admin.receive().topic == "out/last"


@pytest.mark.parametrize("protocol", ["mqttv311", "mqttv5"])
def test_mosquittos_clients(site, protocol):
    ann = site.user({"plant/#": BOTH})

    def run(program, password, *arguments):
        login = ["-h", site.broker.host, "-p", str(site.broker.port), "-V", protocol, "-u", ann.name, "-P", password]
        command = [program, *login, "-q", "1", *arguments]
        return subprocess.run(command, check=False, capture_output=True, text=True, timeout=DEADLINE)

    assert run("mosquitto_pub", ann.password, "-t", "plant/a", "-r", "-m", "hello").returncode == 0
    assert run("mosquitto_sub", ann.password, "-t", "plant/#", "-C", "1").stdout == "hello\n"
    assert "denied" in run("mosquitto_sub", ann.password, "-t", "office/#", "-C", "1").stderr
    assert run("mosquitto_pub", "wrong", "-t", "plant/a", "-m", "x").returncode == (BAD_LOGIN if protocol == "mqttv5" else 5)


def test_mode_2_looks_up_the_client_id(open_site, sources, name):
    site = open_site(sources(name), {"auth-mode": 2, "acl-mode": 2})
    device = site.user({"a": WRITE})
    client = site.connect(("anybody", device.password), device.name)
    assert (may_publish(client, "a"), may_publish(client, "b")) == (True, False)
    assert site.login(device) == BAD_LOGIN


def test_the_two_modes_are_independent(open_site, sources, name):
    passwords_only = open_site(sources(name), {"acl-mode": 0})
    ann = passwords_only.user()
    assert passwords_only.login((ann.name, "wrong")) == BAD_LOGIN
    assert may_publish(passwords_only.connect(ann), "any")

    rules_only = open_site(sources(name), {"auth-mode": 0})
    client = rules_only.connect((rules_only.user({"a": WRITE}).name, "wrong"))
    assert (may_publish(client, "a"), may_publish(client, "b")) == (True, False)


def test_a_change_reaches_a_connected_client(open_site, sources, name):
    site = open_site(sources(name), {"cache": {"ttl": "1s"}})
    ann = site.user({"old": WRITE})
    client = site.connect(ann)
    site.set_rules(ann, {"new": WRITE})
    await_fact(lambda: may_publish(client, "new"), "the new rule applies")
    assert not may_publish(client, "old")
    changed = site.user({"new": WRITE}, name=ann.name)
    await_fact(lambda: site.login(changed) == ACCEPTED, "the new password works")
    assert site.login(ann) == BAD_LOGIN
    if site.source.knows_users:
        assert client.await_closed() == NOT_AUTHORIZED
        client = site.connect(changed)
        site.delete(ann)
        assert client.await_closed() == NOT_AUTHORIZED


def test_names_and_passwords_are_data(site):
    ann = site.user({"#": BOTH})
    for text in ["' OR '1'='1", '"};-- \\', "a&user=b+c%41 d=?#", "*", "größe-密码-🔑"]:
        user = site.user({"a": WRITE}, name=unique("u") + text, password=text)
        client = site.connect(user)
        assert (may_publish(client, "a"), may_publish(client, "b")) == (True, False), text
        for attempt in [(ann.name + text, ann.password), (ann.name, text), (text, ann.password)]:
            assert site.login(attempt) == BAD_LOGIN, attempt
    assert site.login(("x" * 65_535, b"\x00" * 65_535)) == BAD_LOGIN
    assert site.login((ann.name, b"\xff\xfe")) == BAD_LOGIN
    assert site.broker.metric("corqtt_auth_source_failures_total") == 0


def test_the_log_names_a_refusal_and_shows_no_secret(site):
    ann, guess = site.user(), unique("guess-")
    site.connect(ann)
    reason, line = site.cause((ann.name, guess))
    assert reason == BAD_LOGIN
    assert ann.name in line and "127.0.0.1:" in line
    assert "forged line" in site.cause(("ann\r\nforged line", guess))[1]

    shown = "".join(site.broker.lines)
    for path in ("/metrics", "/api/v1/mqtt/config"):
        with urllib.request.urlopen("http://{}:{}".format(*site.broker.http) + path, timeout=DEADLINE) as answer:
            shown += answer.read().decode()
    for secret in (ann.password, peppered(ann.password), guess, databases.PASSWORD, "$7$"):
        assert secret not in shown
