# SPDX-License-Identifier: Apache-2.0
"""At the edge of `store-bytes`: what would have to be kept is refused until messages were taken away."""

import os
import socket

import pytest

from harness import V5, V311, Deadline, unique
from harness.command_line import check
from harness.servers.redis import store_flags
from harness.transport import LOOPBACK
from harness.wire import disconnect, opened, persistent, publish

LIMIT = 4 << 20
PAYLOAD = b"x" * (64 << 10)


def fill(broker, topic):
    """Publishes until the store takes no more; answers how many messages it took."""
    publisher, _ = opened(broker, V5)
    for count in range(8 * LIMIT // len(PAYLOAD)):
        reason = publisher.publish(topic, PAYLOAD, qos=1).reason
        if reason:
            assert reason == 0x97
            publisher.close()
            return count
    raise AssertionError("the store takes eight times its limit")


def refused_messages(broker):
    """Those that the store had no room for, over all shards."""
    shards = range(int(os.environ.get("CORQTT_TEST_SHARDS", "1")))
    return sum(broker.metric("corqtt_messages_dropped_total", shard=shard, reason="store-full") for shard in shards)


def publish_until_kept(broker, version, topic, payload):
    """The shards hear of the room a moment after the log does; until then a publisher is refused, or closed."""
    deadline = Deadline("a message is kept again")
    while True:
        publisher, _ = opened(broker, version)
        publisher.send(publish(version, topic, payload, qos=1, pid=1))
        answer = publisher.receive()
        if answer is not None and answer.reason == 0:
            return
        deadline.left()


@pytest.mark.parametrize("version", [V311, V5], ids=["3.1.1", "5.0"])
@pytest.mark.parametrize("way", ("redb", "fjall"))
def test_a_full_store_refuses_what_it_would_have_to_keep_and_nothing_else(spawn, tmp_path, way, version):
    """[MQTT-4.8.0-2]: before 5.0 there is no word for it, so the publisher is closed without an acknowledgement."""
    if os.environ.get("CORQTT_TEST_DOUBLES"):
        pytest.skip("the doubles keep nothing")
    conf = str({"mqtt": {"limits": {"store-bytes": LIMIT}}})
    broker = spawn(conf=conf, arguments=store_flags(way, tmp_path / "store"))
    kept, passing, name = unique("t/"), unique("t/"), unique("w")
    sleeper, _ = opened(broker, version, name, **persistent(version))
    sleeper.subscribe(kept, 1)
    sleeper.send(disconnect(version))
    sleeper.expect_closed()
    count = fill(broker, kept)
    # not a second's worth of writes too late
    assert count <= 2 * LIMIT // len(PAYLOAD)
    broker.await_line("the store has reached store-bytes")
    publisher, _ = opened(broker, version)
    # what nobody has to keep goes on
    awake, _ = opened(broker, version)
    awake.subscribe(passing, 1)
    for qos in (0, 1):
        publisher.publish(passing, b"%d" % qos, qos=qos)
        assert awake.expect_message().payload == b"%d" % qos
    publisher.publish(kept, b"not kept")
    if version == V5:
        assert publisher.publish(kept, b"refused", qos=1).reason == 0x97
    else:
        publisher.send(publish(version, kept, b"refused", qos=1, pid=99))
        publisher.expect_closed()
        publisher, _ = opened(broker, version)
    # this one, and that which found the store full
    deadline = Deadline("both of them are counted")
    while refused_messages(broker) != 2:
        deadline.left()
    # so does the session whose messages they are
    sleeper, connack = opened(broker, version, name, **persistent(version))
    assert connack.resumed
    assert all(sleeper.expect_message().payload == PAYLOAD for _ in range(count))
    sleeper.expect_alive()
    broker.await_line("the store has room again")
    sleeper.send(disconnect(version))
    sleeper.expect_closed()
    publish_until_kept(broker, version, kept, b"again")
    sleeper, _ = opened(broker, version, name, **persistent(version))
    assert sleeper.expect_message().payload == b"again"
    broker.stop()


@pytest.fixture
def silent_port():
    with socket.create_server((LOOPBACK, 0)) as server:
        yield server.getsockname()[1]


def test_what_a_full_store_refuses_reaches_no_subscriber(spawn, tmp_path, silent_port):
    if os.environ.get("CORQTT_TEST_DOUBLES"):
        pytest.skip("the doubles keep nothing")
    target = {"url": f"postgresql://sink@{LOOPBACK}:{silent_port}/readings", "table": "readings"}
    sinks = [{"name": "readings", "topics": ["t/sink"], "postgresql": target}]
    conf = str({"mqtt": {"limits": {"store-bytes": LIMIT}}, "sinks": sinks})
    broker = spawn(conf=conf, arguments=store_flags("fjall", tmp_path / "store"), shards=3)
    for topic_filter in ("filler", "t/session", "$share/workers/t/group"):
        away, _ = opened(broker, V5, unique("w"), **persistent(V5))
        away.subscribe(topic_filter, 2)
        away.send(disconnect(V5))
        away.expect_closed()
    fill(broker, "filler")
    live, _ = opened(broker, V5)
    live.subscribe("t/#", 2)
    # some of these are on the shards of the stored sessions
    for number in range(9):
        publisher, _ = opened(broker, V5, f"publisher-{number}")
        while publisher.publish("filler", b"until its shard knows", qos=1).reason == 0:
            pass
        for qos in (1, 2):
            for topic in ("t/session", "t/group", "t/sink"):
                assert publisher.publish(topic, b"refused", qos=qos).reason == 0x97, topic
            assert publisher.publish("t/retained", b"refused", qos=qos, retain=True).reason == 0x97
            assert publisher.publish("t/live", b"passes", qos=qos).reason == 0
            assert live.expect_message().payload == b"passes"


@pytest.mark.parametrize(
    ("limits", "way", "room"),
    [
        ("", "fjall", None),
        ("queued-bytes: 0", "fjall", "the store"),
        ("queued-bytes: 0, queue-bytes: 1GiB", "fjall", None),
        ("store-bytes: 2GiB", "redb", "store-bytes"),
        ("store-bytes: 2GiB, queued-bytes: 1GiB", "redb", None),
        ("", "redis", "a Redis"),
    ],
)
def test_check_names_the_settings_with_which_one_queue_can_fill_the_store(tmp_path, limits, way, room):
    (tmp_path / "corqtt.yml").write_text(f"mqtt: {{limits: {{{limits}}}}}")
    status, report = check(tmp_path, "--conf=corqtt.yml", f"--storage-way={way}")
    assert status == 0, report
    assert (f"queue can fill {room or ''}" in report) == bool(room), report
