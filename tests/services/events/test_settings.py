# SPDX-License-Identifier: Apache-2.0
"""`--check` and SIGHUP."""

import json
import subprocess

import pytest
import yaml

from harness import DEADLINE
from harness.broker import binary
from harness.http import Api
from harness.outputs.presence import until
from harness.servers.receiver import SECRET
from harness.sessions import leave

VALID = "name: a, url: 'http://127.0.0.1:1/hush'"


def check(directory, webhook, secret=SECRET):
    (directory / "secret").write_text(secret)
    (directory / "c.yml").write_text(f"events:\n  webhooks:\n    - {{{webhook}}}\n")
    done = subprocess.run(
        [binary(), "--check", "--conf=c.yml"], cwd=directory, capture_output=True, text=True, timeout=DEADLINE, check=False
    )
    assert "hush" not in done.stdout
    assert not (directory / "data").exists()
    return done.returncode, done.stdout


def test_check_says_what_would_run(tmp_path):
    status, text = check(tmp_path, f"{VALID}, secret-file: secret, headers: {{X-Key: hush}}")
    assert status == 0
    assert "webhook: a to http://127.0.0.1:1/***, signed: client.connected client.disconnected" in text


@pytest.mark.parametrize(
    ("webhook", "expected"),
    [
        ("name: a", "c.yml:3: events.webhooks: a webhook needs a valid url"),
        ("name: a, url: localhost/hush", "expected a URL that begins with http://"),
        ("name: ../a, url: 'http://localhost'", "events.webhooks.name: a webhook needs a name"),
        (f"{VALID}}}\n    - {{{VALID}", "c.yml:4: events.webhooks.name: each webhook needs a name of its own"),
        (f"{VALID}, events: [client.connect]", '"client.connect" is not an event; expected client.connected,'),
        (f"{VALID}, topics: ['a/#/b']", "expected a list of MQTT topic filters"),
        (f"{VALID}, headers: {{Webhook-Id: hush}}", "the broker sets Webhook-Id itself"),
        (f'{VALID}, headers: {{A: "hush\\nB: c"}}', "the value of A has a line break"),
        (f"{VALID}, headers: ['A: hush']", "expected a block of keys"),
        (f"{VALID}, batch: 0", "from 1 to 10000"),
        (f"{VALID}, tls: {{client-key: k}}", "must be named together"),
        (f"{VALID}, secret-file: absent", "webhook a: secret-file absent: it cannot be read"),
        (f"{VALID}, secret-file: secret", "line 1 is not whsec_ followed by base64; make one with"),
    ],
)
def test_check_names_each_problem(tmp_path, webhook, expected):
    status, text = check(tmp_path, webhook, secret="hush hush")
    assert status == 1
    assert expected in text


def change(broker, *webhooks, topics=False):
    """Returns the log's line about the change."""
    settings, mark = yaml.safe_load(broker.conf.read_text()), broker.log_mark()
    broker.conf.write_text(yaml.safe_dump({**settings, "events": {"topics": topics, "webhooks": list(webhooks)}}))
    broker.reload()
    return broker.await_line("webhooks and topics", since=mark)


def test_sighup_adds_changes_and_removes(start, client, receiver, absent):
    broker = start()
    watcher, early = client(broker, "watcher"), client(broker, "early")
    watcher.subscribe("$SYS/brokers/#", 1)
    absent.open().answer = lambda _request: (503, "Retry-After: 3600")
    assert "read again" in change(broker, absent.webhook(), topics=True)
    leave(early)
    assert json.loads(watcher.expect_message().payload)["clientid"] == "early"
    broker.await_line("a webhook fails")

    assert "secret-file absent" in change(broker, receiver.webhook(secret_file="absent"))
    assert "read again" in change(broker, absent.webhook(buffer={"disk-bytes": "1MiB"}))
    assert Api(broker).get("/api/v1/mqtt/config")["events"]["webhooks"][0]["buffer"]["disk-bytes"] == "1MiB"
    assert {row["name"]: row["limit_bytes"] for row in Api(broker).get("/api/v1/outputs")}["webhook/backend"] == 1 << 20
    assert receiver.requests == []
    # the backlog goes to the corrected address at once, also after the webhook has been removed for a while
    assert "read again" in change(broker, absent.webhook(headers={"X-New": "1"}))
    until(lambda: "x-new" in absent.requests[-1].headers, "the request is repeated")
    change(broker)
    assert Api(broker).get("/api/v1/webhooks") == []
    client(broker, "unseen")
    change(broker, receiver.webhook(events=["message.publish"]))
    watcher.publish("a", qos=1)
    assert sorted(event["clientid"] for event in receiver.await_events(2)) == ["early", "watcher"]
    watcher.expect_alive()
    assert "settings stay as they were" not in broker.log_tail()
