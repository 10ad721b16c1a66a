# SPDX-License-Identifier: Apache-2.0
"""A tenant or a filter that selects nothing is named by `ctl status`, and as far as the files tell, by `--check` and the start."""

import contextlib
import subprocess

import pytest
import yaml

from harness import wire
from harness.broker import binary
from harness.http import Api
from harness.ports import free_ports
from harness.servers.sink_databases import Version2
from harness.waiting import until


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


def check(conf, directory):
    """The warnings of `--check`."""
    (directory / "corqtt.yml").write_text(yaml.safe_dump(conf))
    command = [binary(), "--conf=corqtt.yml", "--check"]
    checked = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=True).stdout
    return [line.removeprefix("WARNING: ") for line in checked.splitlines() if line.startswith("WARNING")]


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
    warnings = check(conf, tmp_path)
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


@pytest.mark.parametrize(
    ("topic_filter", "cause"),
    [
        ("plant/{id}/temp", "braces"),
        ("plant.*.temp", "separates levels"),
        ("$queue/p/#", "$queue/ is a part"),
        ("$events/client_connected", "nothing below $events"),
        ("sensors/temp out 1", "direction and qos"),
    ],
)
def test_a_filter_in_the_syntax_of_another_program_is_a_warning_and_only_a_note(spawn, nowhere, tmp_path, topic_filter, cause):
    conf = settings(nowhere, None, topic_filter)
    warnings = check(conf, tmp_path)
    assert [cause in text for text in warnings] == [True] * 3
    broker = spawn(conf=yaml.safe_dump(conf))
    assert (notes(broker, topic_filter), problems(broker, topic_filter)) == (warnings, [])


def test_a_filter_that_only_resembles_another_syntax_raises_nothing(nowhere, tmp_path):
    for topic_filter in ("pc/{6b29fc40-ca47-1067-b31d-00dd010662da}/#", "desk/check in", "spBv1.0/#"):
        assert check(settings(nowhere, None, topic_filter), tmp_path) == []
    remote = {"name": "cloud", "address": f"mqtt://{nowhere}", "topics": [{"filter": "$events/#", "direction": "in"}]}
    assert check({"mqtt": {"bridges": [remote]}}, tmp_path) == []


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"only": {"equals": {"topic.1": "office"}}}, 'skips every message: only asks for "office" as topic.1'),
        ({"only": {"has": ["topic.4"]}}, "skips every message: only asks for topic.4"),
        ({"only": {"has": ["topic.-3"]}}, "skips every message: only asks for topic.-3"),
        ({"fields": {"a": "topic.5 as string"}}, "never has a value for fields.a"),
        ({"only": {"equals": {"topic.1": ["office", "plant"], "topic.-1": "a"}}, "tags": {"a": "topic.2"}}, None),
        ({"only": {"equals": {"topic.1": "office", "topic.5": "a"}}, "topics": ["plant/+", "office/#"]}, None),
        ({"only": {"equals": {"topic.1": "plant"}}, "topics": ["$tenants/+/plant/+"], "tenant": "*"}, None),
    ],
)
def test_a_sink_that_reads_a_level_which_its_filters_rule_out_is_a_warning(nowhere, tmp_path, keys, words):
    (sink,) = settings(nowhere, None, "plant/+")["sinks"]
    warnings = check({"sinks": [sink | keys]}, tmp_path)
    assert [words in text for text in warnings] == ([True] if words else [])


def test_tls_keys_of_a_webhook_without_https_are_a_warning(nowhere, tmp_path):
    webhook = {"name": "backend", "url": f"http://{nowhere}", "tls": {"ca-cert": "ca.pem"}}
    (text,) = check({"events": {"webhooks": [webhook]}}, tmp_path)
    assert text.startswith("the webhook backend does not use its tls keys")


def test_a_sink_that_has_skipped_every_message_gets_a_note_until_it_writes_one(spawn):
    with contextlib.closing(Version2()) as database:
        database.answer = lambda _lines: (204, None, {})
        broker = spawn(conf=yaml.safe_dump({"sinks": [database.sink(only={"has": ["payload.Value"]})]}))
        assert notes(broker, "the sink") == []
        with contextlib.closing(wire.opened(broker)[0]) as device:
            for _ in range(2):
                device.publish("plant/1", b'{"value":21.5}', qos=1)
            (text,) = until(lambda: notes(broker, "; skipped messages: 2"), len, "both are counted")
            assert "corqtt ctl sinks try readings" in text
            device.publish("plant/1", b'{"Value":21.5}', qos=1)
            until(lambda: notes(broker, "the sink"), lambda texts: not texts, "a written message ends the note")


def test_a_failing_sink_webhook_and_bridge_say_how_much_waits(spawn, nowhere):
    conf = settings(nowhere, None, "plant/#")
    conf["mqtt"]["bridges"][0]["topics"][0]["qos"] = 1
    broker = spawn(conf=yaml.safe_dump(conf))
    until(lambda: problems(broker, "; waiting messages: 0"), lambda texts: len(texts) == 2, "the sink and the bridge fail")
    with contextlib.closing(wire.opened(broker)[0]) as device:
        for _ in range(3):
            device.publish("plant/1", b"1", qos=1)
    expected = {"the webhook backend": "events: 3", "the bridge cloud": "messages: 3", "the sink archive": "messages: 3"}

    def counts():
        found = Api(broker).get("/api/v1/mqtt/stat/history")["findings"]
        return {one["subject"]: one["text"].rpartition("; waiting ")[2] for one in found if one.get("count") == 3}

    until(counts, lambda found: found == expected, "each has counted the three messages")


def test_a_filter_that_misses_the_published_topics_by_a_typing_error_gets_a_note(spawn, nowhere):
    broker = spawn(conf=yaml.safe_dump(settings(nowhere, None, "Plant/#")))
    assert notes(broker, "Plant/#") == []
    with contextlib.closing(wire.opened(broker)[0]) as device:
        device.publish("plant/1", qos=1)
        found = until(lambda: notes(broker, "Plant/#"), len, "the filters have notes")
        assert ['clients publish to "plant/1"' in text for text in found] == [True] * 3
        device.publish("Plant/1", qos=1)
        until(lambda: notes(broker, "Plant/#"), lambda texts: not texts, "a match ends the notes")


def test_a_kafka_bridge_that_fails_is_named_with_its_address_and_cause(spawn, nowhere, tmp_path):
    kafka = {"kafka-options": {"brokers": [nowhere], "topic": "all"}, "buffer": {"path": str(tmp_path / "buffer")}}
    (tmp_path / "kafka.yml").write_text(yaml.safe_dump(kafka))
    broker = spawn(conf=yaml.safe_dump({"bridge-way": 1, "bridge-path": str(tmp_path / "kafka.yml")}))
    (text,) = until(lambda: problems(broker, f"cannot reach Kafka at {nowhere}"), len, "the first attempt has failed")
    assert "refused" in text

    (tmp_path / "kafka.yml").write_text(yaml.safe_dump(kafka | {"keep-order": False}))
    until(lambda: notes(broker, "the file of the Kafka bridge has changed"), len, "the change is noticed")
