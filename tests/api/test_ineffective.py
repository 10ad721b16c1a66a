# SPDX-License-Identifier: Apache-2.0
"""A tenant or a filter that selects nothing is named by `ctl status`, and as far as the files tell, by `--check` and the start."""

import contextlib
import subprocess

import pytest
import yaml

from api.routes import eventually
from harness import wire
from harness.broker import binary
from harness.http import Api
from harness.ports import free_ports


@pytest.fixture
def nowhere():
    return f"127.0.0.1:{free_ports(1)[0]}"


def settings(nowhere, tenant, topic_filter):
    own = {"tenant": tenant} if tenant else {}
    sink = {"name": "archive", "topics": [topic_filter], "influxdb": {"url": f"http://{nowhere}", "database": "d"}}
    webhook = {"name": "backend", "url": f"http://{nowhere}", "events": ["message.publish"], "topics": [topic_filter]}
    bridge = {"name": "cloud", "address": f"mqtt://{nowhere}", "topics": [{"filter": topic_filter}]}
    return {"sinks": [sink | own], "events": {"webhooks": [webhook | own]}, "mqtt": {"bridges": [bridge | own]}}


def problems(broker, word):
    return [text for text in Api(broker).get("/api/v1/mqtt/stat/history")["problems"] if word in text]


def notes(broker, word):
    return [note["text"] for note in Api(broker).get("/api/v1/mqtt/stat/history")["notes"] if word in note["text"]]


def test_an_unknown_tenant_is_named_beside_a_similar_one_for_as_long_as_it_is_missing(spawn, nowhere):
    broker = spawn(conf=yaml.safe_dump(settings(nowhere, "Acme", "plant/#")))
    api = Api(broker)
    api.put("/api/v1/tenants/acme", {})
    assert [text.split(";")[0] for text in problems(broker, "tenant")] == [
        f"{subject} names the tenant Acme, which does not exist, but acme exists"
        for subject in ("the sink archive", "the webhook backend", "the bridge cloud")
    ]
    api.put("/api/v1/tenants/Acme", {})
    assert problems(broker, "tenant") == []
    api.delete("/api/v1/tenants/Acme")
    assert len(problems(broker, "the tenant Acme, which was deleted")) == 3


def test_a_filter_that_selects_nothing_is_a_warning_of_the_check_and_the_start_and_a_problem(spawn, nowhere, tmp_path):
    kafka = {
        "kafka-options": {"brokers": [nowhere], "topic": "all"},
        "routes": [{"filter": "plant/#", "topic": "plant"}, {"filter": "plant/+/alarm", "topic": "alarms"}],
        "buffer": {"path": str(tmp_path / "buffer")},
    }
    (tmp_path / "kafka.yml").write_text(yaml.safe_dump(kafka))
    conf = settings(nowhere, None, "plant/*") | {"bridge-way": 1, "bridge-path": str(tmp_path / "kafka.yml")}
    (tmp_path / "corqtt.yml").write_text(yaml.safe_dump(conf))
    command = [binary(), "--conf=corqtt.yml", "--check"]
    checked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout
    warnings = [line.removeprefix("WARNING: ") for line in checked.splitlines() if line.startswith("WARNING")]
    assert [text.split(":")[0] for text in warnings] == [
        'the sink archive gets nothing by its filter "plant/*"',
        'the webhook backend gets nothing by its filter "plant/*"',
        'the bridge cloud gets nothing by its filter "plant/*"',
        'the Kafka bridge never uses its route "plant/+/alarm"',
    ]

    broker = spawn(conf=yaml.safe_dump(conf))
    assert problems(broker, "plant/") == warnings
    for subject in ("sink archive gets nothing", "backend gets nothing", "cloud gets nothing", "never uses its route"):
        broker.await_line("WARN", subject)


def test_a_filter_that_misses_the_published_topics_by_a_typing_error_gets_a_note(spawn, nowhere):
    broker = spawn(conf=yaml.safe_dump(settings(nowhere, None, "Plant/#")))
    assert notes(broker, "Plant/#") == []
    with contextlib.closing(wire.opened(broker)[0]) as device:
        device.publish("plant/1", qos=1)
        found = eventually(lambda: notes(broker, "Plant/#"), len, "the filters have notes")
        assert ['clients publish to "plant/1"' in text for text in found] == [True] * 3
        device.publish("Plant/1", qos=1)
        eventually(lambda: notes(broker, "Plant/#"), lambda texts: not texts, "a match ends the notes")


def test_a_kafka_bridge_that_fails_is_named_with_its_address_and_cause(spawn, nowhere, tmp_path):
    kafka = {"kafka-options": {"brokers": [nowhere], "topic": "all"}, "buffer": {"path": str(tmp_path / "buffer")}}
    (tmp_path / "kafka.yml").write_text(yaml.safe_dump(kafka))
    broker = spawn(conf=yaml.safe_dump({"bridge-way": 1, "bridge-path": str(tmp_path / "kafka.yml")}))
    (text,) = eventually(lambda: problems(broker, f"cannot reach Kafka at {nowhere}"), len, "the first attempt has failed")
    assert "refused" in text

    (tmp_path / "kafka.yml").write_text(yaml.safe_dump(kafka | {"keep-order": False}))
    eventually(lambda: notes(broker, "the file of the Kafka bridge has changed"), len, "the change is noticed")
