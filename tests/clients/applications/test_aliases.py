# SPDX-License-Identifier: Apache-2.0
"""Topic aliases, as libraries use them."""

import pytest

from clients.applications.programs import mqtt_js, paho_java
from harness import LARGE_DEADLINE, V5

pytestmark = pytest.mark.full


def test_mqtt_js_assigns_aliases_to_3000_topics_and_stays_connected(spawn, run, connect):
    broker = spawn()
    reader = connect(broker)
    reader.subscribe("plant/#")
    program = run(mqtt_js("aliases", V5, broker.port))
    reader.loop.until(lambda: program.events("published") or program.events("closed"), "MQTT.js has finished", LARGE_DEADLINE)
    assert program.events("disconnect") + program.events("closed") == []
    assert program.events("published") == ["3000"], "every second PUBLISH has only an alias"
    messages = reader.receive(6000)
    assert [each for each in messages if each.topic != each.payload.decode()] == []
    assert len({each.topic for each in messages}) == 3000


def test_paho_java_gets_no_aliases_if_they_are_turned_off(spawn, run, connect):
    """Paho 1.2.5 would pass on the empty topic of a PUBLISH with an alias."""
    broker = spawn(conf="mqtt: {options: {capabilities: {topic-alias-maximum: 0}}}")
    program = run(paho_java(broker.port, "global-aliases", "in/#"))
    program.expect("subscribed")
    sender = connect(broker)
    for number in range(5):
        sender.publish("in/temperature", str(number), 1)
    assert program.expect("got global", 5) == [f"in/temperature {number}" for number in range(5)]
