# SPDX-License-Identifier: Apache-2.0
"""Every way into the broker passes the hooks of tests/harness/doubles/hooks.rs, once."""

import contextlib
import signal

import pytest
import yaml

from harness import V5, Deadline
from harness.auth.deployment import UNAVAILABLE, outcome
from harness.broker import TARGET
from harness.login import first_login
from harness.tenants import NOT_AUTHORIZED, QUOTA_EXCEEDED, received
from harness.wire import PUBACK, PUBREC, SUBACK, Wire, connect, properties, publish, subscribe, will_of

OTHER, BAD_LOGIN, TOPIC_INVALID = 0x83, 0x86, 0x90


@pytest.fixture
def start(spawn):
    return lambda **settings: spawn(program=TARGET / "ci/corqtt-doubles", env={"TEST_HOOKS": "1"}, **settings)


@pytest.fixture
def broker(start):
    return start()


@pytest.fixture
def client():
    with contextlib.ExitStack() as stack:

        def open_one(broker, name, *filters, reason=0, **settings):
            wire = stack.enter_context(contextlib.closing(Wire(broker, V5)))
            wire.send(connect(V5, name, keep_alive=0, **settings))
            assert outcome(wire) == reason
            for topic_filter in filters:
                wire.subscribe(topic_filter, 1)
            return wire

        yield open_one


def calls(wire):
    wire.subscribe("calls", 1, amid_traffic=True)
    wire.publish("calls", b"calls")
    return int(wire.expect_message().payload)


def test_the_hook_is_the_first_source(start, client, tmp_path):
    users = tmp_path / "users.yml"
    known = {name: {"password": "secret", "acl": {"#": 3}} for name in ("ann", "denied", "down")}
    users.write_text(yaml.safe_dump({"password-hash": 0, "users": known}))
    broker = start(conf=yaml.safe_dump({"auth": {"datasource": "file", "conf-path": str(users)}}))
    reasons = {"ann": 0, "denied": BAD_LOGIN, "down": UNAVAILABLE, "nobody": BAD_LOGIN, "panic": UNAVAILABLE}
    for name, reason in (reasons | {"tenant:none": NOT_AUTHORIZED, "tenant:": NOT_AUTHORIZED}).items():
        client(broker, name, reason=reason, username=name, password=b"secret")
    limited = client(broker, "c", username="limited")
    broker.process.send_signal(signal.SIGHUP)
    deadline = Deadline("the reload")
    while "limits and log level read again" not in broker.log_tail():
        deadline.pause()
    assert "restart the broker" not in broker.log_tail()
    assert [limited.publish(topic, qos=1).reason < 0x80 for topic in ("own/c/t", "own/d/t")] == [True, False]
    assert broker.metric("corqtt_hook_panics_total", hook="authenticate") == 1


@pytest.mark.parametrize("qos", [0, 1])
def test_each_message_of_a_run_passes_once(broker, client, qos):
    subscriber, publisher = client(broker, "s", "counted/#"), client(broker, "p")
    script = {5: b"refuse", 6: b"to:counted/other", 20: b"grow:70000", 21: b"panic", 49: b"refuse"}
    payloads = [script.get(number, b"%d" % number) for number in range(50)]
    publisher.send(*(publish(V5, "counted/t", each, qos=qos, pid=pid if qos else None) for pid, each in enumerate(payloads, 1)))
    if qos:
        refused = {b"refuse": QUOTA_EXCEEDED, b"panic": OTHER}
        assert [publisher.expect(PUBACK).reason for _ in payloads] == [refused.get(payload, 0) for payload in payloads]
    assert calls(publisher) == 50
    replaced = {b"to:counted/other": ("counted/other", b"moved"), b"grow:70000": ("counted/t", b"x" * 70000)}
    wanted = [replaced.get(payload, ("counted/t", payload)) for payload in payloads if payload not in (b"refuse", b"panic")]
    assert [(message.topic, message.payload) for message in (subscriber.expect_message() for _ in wanted)] == wanted


def test_an_alias_is_resolved_and_a_repeat_does_not_pass(broker, client):
    subscriber, publisher = client(broker, "s", "counted/#"), client(broker, "p")
    for topic, payload in (("counted/t", b"to:counted/other"), ("", b"who")):
        publisher.publish(topic, payload, qos=1, block=properties(topic_alias=1))
    for dup in (False, True):
        publisher.send(publish(V5, "counted/t", b"once", qos=2, pid=9, dup=dup))
        publisher.expect(PUBREC)
    assert calls(client(broker, "asker")) == 3
    assert received(subscriber) == [("counted/other", b"moved"), ("counted/t", b"Client - counted/t"), ("counted/t", b"once")]


def test_a_hook_cannot_widen_what_a_client_may_do(broker, client):
    subscriber, limited, free = client(broker, "s", "own/#"), client(broker, "c", username="limited"), client(broker, "free")
    for wire, topic, payload, reason in [
        (limited, "counted/t", "to:own/c/t", NOT_AUTHORIZED),
        (limited, "own/c/t", "to:own/d/t", NOT_AUTHORIZED),
        (free, "$SYS/t", "to:own/t", NOT_AUTHORIZED),
        (free, "closed", "to:own/t", NOT_AUTHORIZED),
        (free, "t", "to:closed", NOT_AUTHORIZED),
        (free, "t", "grow:99000000", OTHER),
        *((free, "t", f"to:{topic}", TOPIC_INVALID) for topic in ("", "own/#", "own/\0", "$SYS/t", "$+/acme/1/t", "own/" * 200)),
    ]:
        assert wire.publish(topic, payload.encode(), qos=1).reason == reason, payload
    assert (calls(free), received(subscriber)) == (0, [])
    free.send(subscribe(V5, 1, ("closed/#", 0), ("$share/g/closed", 0), ("panic", 0), ("open", 0)))
    assert free.expect(SUBACK).codes == [NOT_AUTHORIZED, NOT_AUTHORIZED, OTHER, 0]


def test_a_replaced_topic_stays_in_its_tenant(broker, client):
    first_login(broker).put("/api/v1/tenants/acme", {})
    outside, inside = client(broker, "c", "t/#"), client(broker, "c", "t/#", username="tenant:acme")
    publisher = client(broker, "p", username="tenant:acme")
    for payload in (b"who", b"to:t/other"):
        publisher.publish("t/own", payload, qos=1)
    assert (received(inside), received(outside)) == ([("t/own", b"Client acme t/own"), ("t/other", b"moved")], [])


def test_wills(broker, client):
    subscriber = client(broker, "s", "own/#")
    for payload in (b"refuse", b"to:own/d/t", b"panic", b"to:own/c/other", b"who"):
        client(broker, "c", username="limited", will=will_of(V5, "own/c/t", payload)).close()
    heard = [(message.topic, message.payload) for message in (subscriber.expect_message() for _ in range(2))]
    assert heard == [("own/c/other", b"moved"), ("own/c/t", b"Will - own/c/t")]


def test_http(broker, client):
    subscriber, api = client(broker, "s", "counted/#"), first_login(broker)
    for payload, status in (("refuse", 403), ("who", 200), ("to:counted/other", 200)):
        api.request("POST", "/api/v1/mqtt/message", {"topic_name": "counted/t", "payload": payload, "qos": 1}).expect(status)
    assert received(subscriber) == [("counted/t", b"Http - counted/t"), ("counted/other", b"moved")]
    assert calls(subscriber) == 3


def test_bridges(start, spawn, client):
    remote = spawn()
    client(remote, "p").publish("far/t", b"who", qos=1, retain=True)
    bridge = {"name": "hub", "address": [f"mqtt://{remote.host}:{remote.port}"], "topics": [{"filter": "far/#", "direction": "in"}]}
    subscriber = client(start(conf=yaml.safe_dump({"mqtt": {"bridges": [bridge]}})), "s", "far/#")
    assert subscriber.expect_message().payload == b"Bridge - far/t"


def test_events_come_in_order(broker, client):
    subscriber = client(broker, "s", "events/c")
    client(broker, "c", "t")
    client(broker, "c")
    heard = [subscriber.expect_message().payload for _ in range(4)]
    assert heard == [b"connected", b"subscribed t", b"disconnected takenover", b"connected"]


def test_a_slow_hook_is_named(broker, client):
    client(broker, "p").publish("t", b"slow", qos=1)
    assert broker.metric("corqtt_hook_slow_calls_total", hook="on_publish") >= 1
    deadline = Deadline("the line in the log")
    while not any("a hook is slow" in line and "hook=on_publish" in line for line in list(broker.lines)):
        deadline.pause()
