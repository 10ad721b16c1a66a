# SPDX-License-Identifier: Apache-2.0
"""How many copies a client gets when several of its subscriptions with Subscription Identifiers match."""

import os

import pytest

from harness import V5
from harness.http import Api
from harness.wire import persistent, properties

NODE_RED = "nodered0123456789abcdef"
APART, TOGETHER = [([1], 0), ([2], 1)], [([1, 2], 1)]


def overlapping(wire, broker, name, **settings):
    client = wire(V5, broker)
    client.connect(name, **settings)
    client.subscribe("in/#", 0, properties(subscription_id=1))
    client.subscribe("in/+", 1, properties(subscription_id=2))
    client.subscribe("end", 1)
    return client


def send(wire, broker):
    publisher = wire(V5, broker)
    publisher.connect()
    for topic in ("in/a", "end"):
        publisher.publish(topic, qos=1)


def copies(client):
    found = []
    while (message := client.expect_message()).topic != "end":
        found.append((sorted(message.properties["subscription_id"]), message.qos))
    return sorted(found)


@pytest.mark.parametrize(
    ("setting", "name", "wanted", "severity"),
    [
        ("auto", NODE_RED, APART, "info"),
        ("auto", "backend", TOGETHER, "info"),
        ("auto", "Node-RED-kitchen", TOGETHER, "warning"),
        ("one-copy", NODE_RED, TOGETHER, "warning"),
        ("copy-per-identifier", "backend", APART, "info"),
    ],
)
def test_the_setting_or_the_client_id_chooses_and_why_names_it(spawn, wire, setting, name, wanted, severity):
    """[MQTT5-3.3.4-4] [MQTT5-3.3.4-5]"""
    broker = spawn(conf=f"mqtt: {{options: {{overlapping-subscriptions: {setting}}}}}")
    client = overlapping(wire, broker, name)
    send(wire, broker)
    assert copies(client) == wanted
    findings = Api(broker).get("/api/v1/client", id=name)["findings"]
    (found,) = (each for each in findings if each["cause"] == "overlapping-subscriptions")
    assert found["severity"] == severity
    assert all(word in found["text"] for word in ('"in/#"', '"in/+"', "mqtt.options.overlapping-subscriptions"))


@pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles keep everything in memory")
def test_each_copy_is_stored_for_a_session_that_was_restored(spawn, wire, tmp_path):
    def start():
        conf = "mqtt: {options: {overlapping-subscriptions: copy-per-identifier}}"
        return spawn(conf=conf, arguments=["--storage-way=fjall", f"--storage-path={tmp_path}"])

    broker = start()
    client = overlapping(wire, broker, "flows", **persistent(V5))
    client.subscribe("in/#", 1, properties(subscription_id=1))
    client.close()
    broker.stop()
    broker = start()
    send(wire, broker)
    broker.kill()
    client = wire(V5, start())
    client.connect("flows", **persistent(V5))
    assert copies(client) == [([1], 1), ([2], 1)]
