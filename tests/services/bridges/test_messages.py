# SPDX-License-Identifier: Apache-2.0
"""Rules, loops, retained messages, and the limits of the two brokers."""

import time

import pytest

from harness import V5, V31, V311
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.testbed import until


def is_down(found):
    return found["state"] == "disconnected"


def skipped(site, direction, reason, count):
    return report(site, lambda found: found[direction]["skipped"][reason] == count and found["queued"] == 0)


@pytest.mark.parametrize("version", [V31, V311, V5])
def test_a_rule_for_both_directions_causes_no_echo(bed, kind, version):
    remote = bed.broker(kind)
    site = bed.site(bridge(remote.bridge_port, rule("#", "both", 2), version=version))
    here, there = bed.client(site, "#"), bed.client(remote, "#")
    for topic, sender in (("a", here), ("b", there), ("c", here), ("d", there)):
        sender.publish(topic, b"once", qos=1, retain=True)
        assert until(here, topic) == until(there, topic) == []


def test_a_ring_delivers_each_message_once(bed):
    ring = [bed.broker() for _ in range(3)]
    for at, broker in enumerate(ring):
        broker.set_bridges(bridge(ring[at - 1].bridge_port, rule("#")))
    clients = [bed.client(broker, "#") for broker in ring]
    for at, sender in enumerate(2 * clients):
        sender.publish(f"from/{at}", qos=1)
        assert [until(client, f"from/{at}") for client in clients] == [[], [], []]
    for broker in ring:
        # the report follows the traffic, and a broker may forward its last messages after both skips
        found = report(broker, lambda found: found["out"]["skipped"]["loop"] >= 2 and found["out"]["messages"] >= 4)
        assert (found["out"]["skipped"]["loop"], found["out"]["messages"], found["queued"]) == (2, 4, 0)


def test_prefixes_are_exchanged_and_properties_stay(bed):
    remote = bed.broker("mosquitto")
    rules = [
        rule("a/#", local="l/", remote="r"),
        rule("", local="one", remote="other"),
        rule("cmd/+", "in", 0, remote="$share/sites/7/"),
    ]
    site = bed.site(bridge(remote.bridge_port, *rules, retain=False))
    here, there = bed.client(site, "cmd/#"), bed.client(remote, "#")
    here.publish("a/unmatched", qos=1)
    here.publish("l/a/b", b"x", qos=2, retain=True, content_type="text", message_expiry_interval=100, user_property=[("k", "v")])
    here.publish("one", qos=1)
    first, second = there.receive(2)
    assert (first.topic, first.retain, first.property("content_type"), second.topic) == ("ra/b", False, "text", "other")
    assert first.property("user_property")[0] == ("k", "v")
    assert 50 < first.property("message_expiry_interval") <= 100
    there.publish("7/cmd/go", qos=1)
    message = here.receive()
    assert (message.topic, message.qos) == ("cmd/go", 0)


def test_retained_messages_cross_once_per_change(bed, kind, version):
    remote, site = bed.broker(kind), bed.broker()
    link = bed.link(remote)
    here, there = bed.client(site), bed.client(remote, "up/#")
    for topic in ("up/stays", "up/goes"):
        here.publish(topic, b"old", qos=1, retain=True)
    there.publish("down/stays", b"old", qos=1, retain=True)
    site.set_bridges(bridge(link.port, rule("up/#", qos=0), rule("down/#", "in"), version=version))
    assert {(message.topic, message.qos, message.retain) for message in there.receive(2)} == {
        ("up/stays", 0, True),
        ("up/goes", 0, True),
    }
    report(site, lambda found: found["in"]["messages"] == 1 and found["queued"] == 0)
    link.cut(stays_down=True)
    report(site, is_down)
    here.publish("up/lost", b"not retained")
    here.publish("up/goes", b"", retain=True)
    report(site, lambda found: found["queued"] == 1 and found["out"]["skipped"]["offline"] == 1)
    site.stop()
    site.start()
    here = bed.client(site, "down/#")
    link.is_up = True
    report(site)
    here.publish("up/end", b"x", qos=1, retain=True)
    there.publish("down/end", qos=1)
    assert until(there, "up/end") == [("up/goes", b"")]
    assert until(here, "down/end") == [("down/stays", b"old")]


def test_the_limits_in_connack_are_obeyed(bed, kind):
    capabilities = {"receive-maximum": 5, "maximum-qos": 1, "maximum-packet-size": 300, "retain-available": False}
    limits = {
        "corqtt": {"options": {"capabilities": capabilities}},
        "mosquitto": {"lines": ["max_qos 1", "max_inflight_messages 5", "max_packet_size 300", "retain_available false"]},
    }
    remote = bed.broker(kind, **limits[kind])
    site = bed.site(bridge(bed.link(remote, round_trip=0.004).port, rule("#", "both", 2)))
    here, there = bed.client(site), bed.client(remote, "#")
    for number in range(300):
        here.send("a", b"%d" % number if number % 100 else bytes(400), qos=2, retain=True)
    here.publish("end", qos=2)
    assert until(there, "end") == [("a", b"%d" % number) for number in range(300) if number % 100]
    found = skipped(site, "out", "too-large", 3)
    assert (found["connects"], found["failures"]) == (1, 0)


def test_a_message_at_which_an_mqtt_3_remote_closes_blocks_nothing(bed, kind):
    limit = {"corqtt": {"options": {"capabilities": {"maximum-packet-size": 300}}}, "mosquitto": {"lines": ["max_packet_size 300"]}}
    remote = bed.broker(kind, **limit[kind])
    site = bed.site(bridge(remote.bridge_port, rule("#", qos=2), version=V311))
    here, there = bed.client(site), bed.client(remote, "#")
    for payload in (b"1", bytes(5 << 20), bytes(5 << 20), b"2", b"3"):
        here.publish("a", payload, qos=2)
    assert [message.payload for message in there.receive(3, seconds=60)] == [b"1", b"2", b"3"]
    skipped(site, "out", "undeliverable", 2)
    site.spawned.await_line("keeps closing at a message of", "set max-packet-size")


def test_what_this_broker_cannot_take_is_skipped(bed, version):
    remote = bed.broker()
    limits = {
        "options": {"capabilities": {"maximum-packet-size": 300, "receive-maximum": 2}},
        "limits": {"topic-levels": 6, "publish-rate": 1},
    }
    site = bed.site(bridge(remote.bridge_port, rule("#", "in", 2), version=version), **limits)
    here, there = bed.client(site, "#"), bed.client(remote)
    for topic, payload in (("a", bytes(500_000)), ("a/b/c/d/e/f/g", b""), *100 * [("a", b"fits")]):
        there.send(topic, payload, qos=2)
    there.publish("end", qos=2)
    assert until(here, "end") == 100 * [("a", b"fits")]
    skipped(site, "in", "too-large", 1)
    assert skipped(site, "in", "invalid-topic", 1)["connects"] == 1


@pytest.mark.parametrize("direction", ["out", "in"])
def test_messages_wait_while_the_receiving_broker_is_full(bed, direction):
    source, sink = bed.broker(), bed.broker(limits={"queue-bytes": "16MiB", "queue-full": "reject"})
    site, remote = (source, sink) if direction == "out" else (sink, source)
    site.set_bridges(bridge(remote.bridge_port, rule("#", direction, 2)))
    report(site)
    session = {"client_id": "away", "clean": False, "session_expiry_interval": 600}
    bed.client(sink, "#", **session).disconnect()
    sender = bed.client(source)
    for number in range(30):
        sender.publish(str(number), bytes(1 << 20), qos=2)
    report(site, lambda found: "has no room" in (found["last_error"] or ""))
    assert sorted(int(message.topic) for message in bed.client(sink, **session).receive(30, seconds=60)) == list(range(30))


def test_the_rate_spaces_messages_and_max_qos_lowers_them(bed):
    remote = bed.broker("mosquitto")
    site = bed.site(bridge(remote.bridge_port, rule("#", qos=2), rate=20, max_qos=0))
    here, there = bed.client(site), bed.client(remote, "#")
    began = time.monotonic()
    for _ in range(22):
        here.publish("a", qos=2)
    assert {message.qos for message in there.receive(22)} == {0}
    assert time.monotonic() - began > 1
    report(site, lambda found: found["out"]["messages"] == 22 and found["queued"] == 0)


def test_a_full_queue_does_not_disconnect_the_bridge(bed):
    link = bed.link(bed.broker())
    link.cut(stays_down=True)
    site = bed.broker(bridges=[bridge(link.port, rule("#"))], limits={"queue-messages": 5, "queue-full": "disconnect"})
    here = bed.client(site)
    for _ in range(20):
        here.publish("a", qos=1)
    link.is_up = True
    assert report(site, lambda found: found["out"]["messages"] == 5)["queue_dropped"] == 15
    assert "bridge stopped" not in site.log_tail()
