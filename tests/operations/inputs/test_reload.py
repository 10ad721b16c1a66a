# SPDX-License-Identifier: Apache-2.0
"""SIGHUP applies the log level and the limits per client."""

import pytest
import yaml

from harness import V5
from harness.http import Api
from harness.servers.redis import store_flags
from harness.sessions import payloads_so_far, resumed, sleeper
from harness.wire import SUBACK, opened, properties, publish, subscribe


def reload(broker, limits=None, capabilities=None, awaited="limits and log level read again", **more):
    """Replaces these blocks of the settings file. Returns the awaited line of the log."""
    settings = yaml.safe_load(broker.conf.read_text())
    settings["mqtt"] |= {"limits": limits or {}, "options": {"capabilities": capabilities or {}}}
    broker.conf.write_text(yaml.safe_dump(settings | more))
    mark = broker.log_mark()
    broker.reload()
    return broker.await_line(awaited, since=mark)


def granted(wire, topic_filter, qos=0):
    wire.send(subscribe(V5, wire.pid(), (topic_filter, qos)))
    return wire.expect(SUBACK).codes[0]


def test_connected_clients_of_all_shards_get_lower_and_higher_limits(spawn):
    broker = spawn(shards=4)
    wires = [opened(broker)[0] for _ in range(16)]
    assert all(granted(wire, name) == 0 for wire in wires for name in "ab")
    reload(broker, {"subscriptions": 1, "topic-levels": 2, "publish-rate": 5})
    assert {(granted(wire, "a"), granted(wire, "c"), granted(wire, "a/b/c")) for wire in wires} == {(0, 0x97, 0x8F)}
    for _ in range(8):
        wires[0].publish("x")
    wires[0].expect_alive()
    broker.await_line("limit=publish-rate ")
    assert Api(broker).get("/api/v1/mqtt/config")["mqtt"]["limits"]["subscriptions"] == 1
    reload(broker)
    assert {granted(wire, "a/b/c") for wire in wires} == {0}
    assert not any("restart the broker" in line for line in broker.lines)


@pytest.mark.parametrize("store", ["memory", "fjall"])
def test_a_queue_keeps_to_a_new_limit(spawn, tmp_path, store):
    broker = spawn(arguments=store_flags(store, tmp_path))
    client, (publisher, _) = sleeper(broker, "t"), opened(broker)
    for number in range(10):
        publisher.publish("t", b"%d" % number, qos=1)
    reload(broker, {"queue-messages": 4, "queue-full": "reject"})
    assert publisher.publish("t", b"refused", qos=1).reason == 0x97
    reload(broker, {"queue-messages": 4})
    assert publisher.publish("t", b"10", qos=1).reason == 0
    reload(broker)
    assert payloads_so_far(resumed(broker, V5, client), publisher, "t", 1) == [b"%d" % number for number in range(1, 11)]


def test_what_connack_announces_changes_only_for_new_connections(spawn):
    broker = spawn()
    early, _ = opened(broker)
    strict = {
        "maximum-packet-size": 200,
        "topic-alias-maximum": 1,
        "receive-maximum": 1,
        "maximum-qos": 1,
        "wildcard-sub-available": False,
    }
    reload(broker, capabilities=strict)
    (late, connack), (aliasing, _) = opened(broker), opened(broker)
    assert (connack.properties["maximum_packet_size"], connack.properties["receive_maximum"]) == (200, 1)

    assert granted(early, "unused/#", 2) == 2
    early.publish("t", bytes(1000), qos=2, block=properties(topic_alias=9))
    early.send(*(publish(V5, "t", qos=2, pid=pid) for pid in (101, 102, 103)))
    assert [early.receive().pid for _ in range(3)] == [101, 102, 103]

    reload(broker)
    assert (granted(late, "unused/#"), granted(late, "unused", 2)) == (0xA2, 1)
    late.publish("t", bytes(1000))
    late.expect_refused(0x95)
    aliasing.publish("t", block=properties(topic_alias=9))
    aliasing.expect_refused(0x94)
    assert opened(broker)[0].publish("t", bytes(1000), qos=2).reason < 0x80


def test_the_log_level_goes_up_and_down(spawn):
    # without the flag --level, which would override the file
    wrapper = 'for word; do shift; case $word in --level=*) ;; *) set -- "$@" "$word" ;; esac; done; exec "$@"'
    broker = spawn(prefix=["sh", "-c", wrapper, "sh"])
    for level in ("debug", "info"):
        reload(broker, log={"level": level})
        opened(broker, client_id=f"seen-at-{level}")[0].expect_alive()
    reload(broker, log={"level": "info"})
    assert {line.split("seen-at-")[1].split()[0] for line in broker.lines if "seen-at-" in line and "DEBUG" in line} == {"debug"}


def test_a_wrong_file_changes_nothing_and_a_key_that_needs_a_restart_is_named(spawn):
    broker = spawn()
    wire, _ = opened(broker)
    assert "subscriptons" in reload(broker, {"topic-levels": 1, "subscriptons": 1}, awaited="settings stay as they were")
    hook = {"name": "backend", "url": "http://127.0.0.1:1", "secret-file": "missing"}
    reload(broker, {"topic-levels": 1}, awaited="limits and log level stay as they were", events={"webhooks": [hook]})
    assert granted(wire, "a/b") == 0
    assert Api(broker).get("/api/v1/mqtt/config")["mqtt"]["limits"]["topic-levels"] == 128

    reload(broker, events={})
    line = reload(broker, {"topic-levels": 1, "connections-per-ip": 1}, awaited="restart the broker")
    assert "mqtt.limits.connections-per-ip changed" in line
    assert "topic-levels" not in line
    assert granted(wire, "a/b") == 0x8F
