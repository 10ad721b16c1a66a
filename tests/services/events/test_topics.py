# SPDX-License-Identifier: Apache-2.0
"""Connects and disconnects below `$SYS/brokers/`."""

import json
import subprocess
import sys
import time

from harness import V5, V311
from harness.broker import ROOT
from harness.cluster import running
from harness.http import Api
from harness.manual.pages import Page
from harness.outputs.presence import FILTER, LOGIN, peername, until, with_users
from harness.sessions import leave
from harness.wire import SUBACK, persistent, subscribe


def watching(wire, topic_filter):
    wire.subscribe(topic_filter, 1, amid_traffic=True)
    return wire


def test_topics_and_payloads(start, client):
    broker = start(topics=True)
    name, topic = 'a/+#%"é\n', '$SYS/brokers/n1/clients/a%2F%2B%23%25"é%0A/'
    watcher = watching(client(broker, "watcher"), topic + "+")
    device = client(broker, name, username="ann", keep_alive=77, **persistent(V5))
    common = {"node": "n1", "clientid": name, "username": "ann", "peername": peername(device), "ipaddress": "127.0.0.1"}
    leave(device)
    messages = [watcher.expect_message() for _ in range(2)]
    assert [(each.topic, each.qos, each.retain) for each in messages] == [
        (topic + "connected", 1, 0),
        (topic + "disconnected", 1, 0),
    ]
    came, went = (json.loads(message.payload) for message in messages)
    for event, key in ((came, "connected_at"), (went, "disconnected_at")):
        assert time.time() * 1000 - 60_000 < event.pop("timestamp") == event.pop("ts") == event.pop(key) <= time.time() * 1000
    assert 0 < came.pop("sequence") < went.pop("sequence") < 2**53
    assert came == {
        "event": "client.connected",
        **common,
        "proto_ver": 5,
        "keepalive": 77,
        "clean_start": False,
        "expiry_interval": 600,
    }
    assert went == {"event": "client.disconnected", **common, "reason": "normal"}


def test_reasons(start, client):
    broker = start(topics=True)
    watcher = watching(client(broker, "watcher"), "$SYS/brokers/+/clients/+/disconnected")
    client(broker, "keepalive_timeout", V311, keep_alive=1)
    leave(client(broker, "normal", V311))
    client(broker, "tcp_closed").reset()
    client(broker, "malformed_packet").send(b"\x36\x00")
    for name in ("takenover", "takenover", "kicked"):
        client(broker, name, V311)
    Api(broker).post("/api/v1/mqtt/clients/kicked/disconnect")
    events = [json.loads(watcher.expect_message().payload) for _ in range(6)]
    assert [event["reason"] for event in events] == [event["clientid"] for event in events]


def test_access_rules_apply_and_no_client_can_publish_an_event(start, client, tmp_path):
    broker = start(topics=True, more=with_users(tmp_path))
    watcher = watching(client(broker, "watcher", **LOGIN), "$SYS/brokers/+/clients/+/disconnected")
    guest = client(broker, "guest", username="guest", password=b"secret")
    guest.send(subscribe(V5, 1, (FILTER, 1)))
    assert guest.expect(SUBACK).codes == [0x87]
    assert guest.publish("$SYS/brokers/n1/clients/x/disconnected", b"{}", qos=1).reason == 0x87
    users = tmp_path / "users.yml"
    users.write_text(users.read_text().replace("guest", "other"))
    broker.reload()
    event = json.loads(watcher.expect_message().payload)
    assert (event["clientid"], event["reason"]) == ("guest", "not_authorized")


def test_an_id_that_is_too_long_for_a_topic_is_counted_and_blocks_nothing(start, client):
    broker = start(topics=True)
    watcher = watching(client(broker, "watcher"), "$SYS/brokers/+/clients/+/disconnected")
    for name in ("/" * 30_000, "next"):
        leave(client(broker, name))
    assert watcher.expect_message().topic.endswith("/next/disconnected")
    until(lambda: broker.metric("corqtt_events_topics_total", outcome="rejected") == 2, "both events are counted")


def test_a_shared_group_on_another_node_gets_the_events(client, tmp_path):
    with running(tmp_path, count=2, store="memory", more={"events": {"topics": True}}) as cluster:
        cluster.await_ready()
        watcher = watching(client(cluster.nodes[0], "watcher"), "$share/g/$SYS/brokers/node2/#")
        client(cluster.nodes[1], "device")
        assert watcher.expect_message().topic == "$SYS/brokers/node2/clients/device/connected"


def test_the_manuals_consumer(start, client, stack):
    (program,) = (block.content for block in Page(ROOT / "docs/events.md").code_blocks() if block.info == "python")
    broker = start(flags=["--event-topics"])
    command = [sys.executable, "-c", program, broker.host, str(broker.port)]
    consumer = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    stack.callback(consumer.kill)
    until(lambda: Api(broker).get("/api/v1/mqtt/stat/overall")["subscriptions"], "the consumer has subscribed")
    client(broker, "pump")
    leave(client(broker, "pump"))
    lines = (line.strip() for line in consumer.stdout if line.startswith("pump"))
    assert [next(lines) for _ in range(4)] == ["pump online", "pump offline takenover", "pump online", "pump offline normal"]
