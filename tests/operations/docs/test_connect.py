# SPDX-License-Identifier: Apache-2.0
"""The examples of the manual's group "Connect to other systems" work as written.

tests/services/sinks/test_manual.py runs the recipes for sinks, tests/services/bridges/test_clouds.py the bridges to cloud
services, and tests/services/events/test_topics.py the program that tracks presence.
"""

import contextlib
import json
from urllib.parse import urlsplit

import pytest

from harness import Deadline
from harness.manual.examples import Examples, forwarded, matches
from harness.servers.kafka import Kafka
from harness.servers.receiver import Receiver
from operations.docs.prerequisites import WITH_SETTINGS, check, log_in, start_postgres, supply

OUTPUTS = Examples("outputs.md")
WORKERS = Examples("workers.md")
BRIDGES = Examples("bridges.md")
SINKS = Examples("sinks.md")
KAFKA = Examples("kafka.md")
EVENTS = Examples("events.md")


@OUTPUTS.runs("First example")
def test_a_full_output_refuses_and_keeps_what_it_has(checkout):
    settings, commands = OUTPUTS["First example"]
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(commands, repeat="ctl outputs")

    log_in(checkout)
    checkout.serve()
    assert "removed" in checkout.run("corqtt ctl outputs")
    checkout.run("corqtt ctl outputs webhook/backend --purge", typed="y\n")
    checkout.wait_until("! corqtt ctl outputs | grep webhook/backend")


@WORKERS.runs("First example", "Declare a group")
def test_workers_share_a_backlog(checkout):
    checkout.serve()
    for block in WORKERS["First example"]:
        checkout.run(block)
    settings, clients = WORKERS["Declare a group"]
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(clients)
    for block in (*WORKERS["How much a worker holds"], *WORKERS["Keep the order"]):
        check(checkout, block)


def start_remote(checkout):
    remote = checkout.start(BRIDGES["First example"][0])
    checkout.wait_until("mosquitto_pub -p 1884 -t up -n")
    return remote


@BRIDGES.runs()
def test_a_bridge(checkout):
    _, settings, clients = BRIDGES["First example"]
    remote = start_remote(checkout)
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(clients, repeat="ctl bridges")
    remote.interrupt()
    checkout.run(*BRIDGES["Monitoring"], repeat="ctl bridges")

    supply(checkout, {"ca.pem": "ca.pem"})
    checkout.run("echo change-me > hub.secret")
    assert "hub.example.org:8883" in check(checkout, *BRIDGES["Connect over the internet"])


def test_the_bridges_to_cloud_services_pass_the_check(checkout):
    supply(checkout, {"AmazonRootCA1.pem": "ca.pem", "device.pem.crt": "client.pem", "private.pem.key": "client.key"})
    supply(checkout, {"plant-7.pem": "client.pem", "plant-7.key": "client.key"})
    for settings in BRIDGES["Cloud services"]:
        assert "rules: 1 out, 1 in" in check(checkout, settings)


@SINKS.runs()
def test_from_a_sensor_to_a_query(checkout):
    start_postgres(checkout)
    tables, database, settings, query, trial = SINKS["From a sensor to a query"]
    checkout.write(tables, "readings.sql")
    checkout.run(database)
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run("corqtt ctl sinks --wait")
    checkout.run(query, repeat="psql")
    checkout.run(trial)

    checkout.run("echo change-me > influx.token")
    assert "sink: climate" in check(checkout, *SINKS["InfluxDB"])


@pytest.mark.full
@KAFKA.runs()
def test_the_kafka_bridge(checkout):
    with checkout.inside():
        kafka = checkout.enter_context(contextlib.closing(Kafka()))
        checkout.enter_context(forwarded(9092, kafka.ports["PLAINTEXT"]))
    bridge, settings, records = KAFKA["First example"]
    checkout.write(bridge, "bridge.yml")
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(records, repeat="kcat")

    route, raw_record = KAFKA["Routes"]
    checkout.write(*KAFKA["Rules"], "bridge.yml", append=True)
    checkout.write(route, "bridge.yml", append=True)
    checkout.serve(WITH_SETTINGS)
    checkout.run(raw_record, repeat="kcat")

    supply(checkout, {name: name for name in ("ca.pem", "client.pem", "client.key")})
    checkout.run("echo change-me > kafka.secret")
    checkout.write(*KAFKA["TLS and SASL"], "bridge.yml")
    assert "kafka.example.org:9093" in check(checkout, settings)


@EVENTS.runs("Track presence")
def test_presence_events(checkout):
    broker, subscribe, publish = EVENTS["Track presence"]
    checkout.serve(broker)
    subscriber = checkout.start(subscribe)
    checkout.await_subscription("$SYS/brokers/+/clients/pump/+")
    checkout.run(publish)
    subscriber.expect()


@EVENTS.runs("Webhooks")
def test_a_webhook(checkout):
    with checkout.inside():
        receiver = checkout.enter_context(contextlib.closing(Receiver().open()))
        checkout.enter_context(forwarded(9000, urlsplit(receiver.url).port))
    secret, settings, body, commands = EVENTS["Webhooks"]
    checkout.run(secret)
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(EVENTS["Track presence"][-1])
    _, published, _ = receiver.await_events(3)
    assert matches(body.text, json.dumps(published, indent=2)), json.dumps(published, indent=2)
    checkout.run(commands, repeat="ctl webhooks")


@EVENTS.runs("Sparkplug")
def test_a_late_host_gets_the_births(checkout):
    settings, edge_node, host, user, forget = EVENTS["Sparkplug"]
    checkout.write(settings, "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.run(edge_node)
    checkout.run(host)
    checkout.run(forget)
    assert "DBIRTH" not in checkout.run("corqtt ctl retained '$sparkplug/#'")

    checkout.run("mosquitto_pub -t spBv1.0/office/NBIRTH/door -m 'metrics of the door' -q 1")
    checkout.run(user)
    checkout.serve(f"{WITH_SETTINGS} --auth-way=username --auth-ds=file --auth-path=users.yml")
    reader = checkout.start("mosquitto_sub -u scada -P change-me -t spBv1.0/plant/end -t '$sparkplug/#' -C 2")
    deadline = Deadline("the first copy comes")
    while not reader.printed():
        deadline.pause()
    checkout.run("mosquitto_pub -u scada -P change-me -t spBv1.0/plant/end -m end -q 1")
    assert (reader.wait(), reader.printed()) == (0, "metrics of line1\nend\n")


def test_a_dead_letter_is_sent_again(checkout):
    start_remote(checkout)
    subscribe = "mosquitto_sub -p 1884 -i archive -c -q 1 -t sensors/camera"
    checkout.run(f"{subscribe} -E")
    bridge = "name: hub, address: ['mqtt://127.0.0.1:1884'], max-packet-size: 128, topics: [{filter: 'sensors/#', qos: 1}]"
    (checkout.directory / "corqtt.yml").write_text(f"mqtt: {{bridges: [{{{bridge}}}]}}")
    checkout.serve(WITH_SETTINGS)
    log_in(checkout)
    checkout.run("corqtt ctl bridges --wait")
    checkout.run(f"mosquitto_pub -t sensors/camera -m {'0' * 200} -q 1")
    checkout.wait_until("corqtt ctl dead-letters | grep -E '^bridge/hub +1 '")
    assert "sensors/camera  too-large" in checkout.run("corqtt ctl dead-letters bridge/hub")
    checkout.run("sed -i 's/max-packet-size: 128/max-packet-size: 1MiB/' corqtt.yml && corqtt ctl reload")
    assert checkout.run("corqtt ctl dead-letters bridge/hub --resend") == "sent 1 letter\n"
    assert checkout.run(f"{subscribe} -C 1") == "0" * 200 + "\n"
