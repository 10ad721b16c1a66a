# SPDX-License-Identifier: Apache-2.0
"""Applications return by themselves after a broker's restart and after a node's crash."""

import pytest

from clients.applications.programs import RETURN_SECONDS, hivemq, mqtt_js, node_red
from clients.applications.sites import Three
from harness import V5, V311
from harness.client import World

pytestmark = pytest.mark.full

ECHOES = {
    "node-red-3.1.1": lambda directory, port: node_red(directory, port, V311, "in/#"),
    "node-red-5.0": lambda directory, port: node_red(directory, port, V5, "in/#"),
    "mqttjs-3.1.1": lambda _, port: mqtt_js("echo", V311, port),
    "mqttjs-5.0": lambda _, port: mqtt_js("echo", V5, port),
    "hivemq": lambda _, port: hivemq(port, "each", "in/#"),
}


def expect_echoes(broker, phase):
    world = World(broker, V5)
    client = world.connect()
    client.subscribe(f"out/in/{phase}/#")
    # The application has a clean session, so only a retained message can wait for its SUBSCRIBE.
    client.publish(f"in/{phase}/ready", "ready", 1, retain=True)
    assert client.receive(seconds=RETURN_SECONDS).payload == b"ready"
    payloads = [str(number).encode() for number in range(20)]
    for payload in payloads:
        client.publish(f"in/{phase}/data", payload, 1)
    assert [message.payload for message in client.receive(20)] == payloads
    world.close()


@pytest.mark.parametrize("application", ECHOES)
def test_an_application_receives_and_publishes_again(site, run, tmp_path, application):
    program = run(ECHOES[application](tmp_path, site.port))
    expect_echoes(site.steady, "before")
    site.interrupt()
    expect_echoes(site.steady, "after")
    assert program.events("refused") == []


@pytest.mark.parametrize(("version", "victim_leads"), [(V5, True), (V5, False), (V311, False)])
def test_persistent_mqtt_js_clients_resume_at_another_node_after_a_crash(keep, run, connect, tmp_path, version, victim_leads):
    """MQTT.js tries its next server after 1 s, long before the adoption, and takes a refusal as final."""
    site = keep(Three(tmp_path, victim_leads))
    program = run(mqtt_js("persistent", version, site.victim.port, site.heir.port))
    program.expect("subscribed")
    site.interrupt()
    connect(site.steady).publish("in/news", "meanwhile", 1)
    program.until(lambda: len(program.events("got")) >= 16 or program.events("refused"), "all clients return", RETURN_SECONDS)
    assert program.events("refused") == []
    names = [f"device{at}" for at in range(16)]
    assert [program.events(f"connected {name}") for name in names] == [["fresh", "resumed"]] * 16
    assert sorted(program.events("got")) == sorted(f"{name} in/news meanwhile" for name in names)
