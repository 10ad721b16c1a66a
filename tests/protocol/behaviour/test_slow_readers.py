# SPDX-License-Identifier: Apache-2.0
"""QoS 0 for a reader that is behind: kept while it makes progress and memory is plentiful."""

import contextlib
import dataclasses
import os
import re
import time

import pytest

from harness import V5, V311, Deadline
from harness.transport import CHOSEN, listener
from harness.wire import PING, PINGRESP, PUBLISH, opened, properties, publish, subscribe

BIRTH = bytes(50_000)
long_burst = pytest.mark.skipif(
    bool(os.environ.get("CORQTT_TEST_DOUBLES")),
    reason="the doubles take about 10 ms to allow each publish, so the readers would stall during the burst",
)


@pytest.fixture
def spawn(spawn):
    """Over QUIC, publishers use TCP. The readers wait during a burst, and aioquic sends it so slowly that they count as stalled."""
    transports = ("quic", "tcp") if CHOSEN == "quic" else (CHOSEN,)
    return lambda **settings: spawn(listeners=[(each, listener(each)) for each in transports], **settings)


def for_publishers(broker):
    return broker.endpoints[-1]


@pytest.fixture
def join():
    with contextlib.ExitStack() as stack:

        def client(broker, *filters, version=V5, qos=0, name=None):
            made = stack.enter_context(contextlib.closing(opened(broker, version, name, keep_alive=0)[0]))
            for each in filters:
                made.subscribe(each, qos)
            return made

        yield client


def burst(publisher, topic, count, payload=BIRTH, **settings):
    """Sends numbered messages at QoS 0, and then `end` at QoS 1."""
    publisher.send(*(publish(V5, topic, b"%06d" % number + payload, **settings) for number in range(count)))
    publisher.publish(topic, b"end", qos=1)


def numbers(reader):
    found = []
    while (payload := reader.expect_message().payload) != b"end":
        found.append(int(payload[:6]))
    return found


def await_counted(broker, received):
    """Metrics are up to 100 ms old, which is longer than a burst can take."""
    deadline = Deadline("the metrics include the burst")
    while broker.metric("corqtt_messages_received_total") < received:
        deadline.pause()


def dropped(broker, reasons="out-buffer|writes-pending"):
    series = rf'^corqtt_messages_dropped_total{{[^}}]*reason="(?:{reasons})"}} (\d+)$'
    return sum(map(int, re.findall(series, broker.metrics_page(), re.MULTILINE)))


@pytest.mark.parametrize(
    ("count", "payload"), [(300, BIRTH), pytest.param(60_000, bytes(150), marks=long_burst)], ids=["bytes", "messages"]
)
def test_a_burst_arrives_whole_and_before_a_later_message_of_qos_1(spawn, join, count, payload):
    broker = spawn()
    readers = [join(broker, "t", version=version, qos=1) for version in (V5, V311)]
    burst(join(for_publishers(broker)), "t", count, payload)
    for reader in readers:
        assert numbers(reader) == list(range(count))
    assert dropped(broker) == 0


def test_messages_of_all_qos_keep_their_order_behind_qos_0(spawn, join):
    broker = spawn(shards=1)
    reader, publisher = join(broker, "t", qos=2), join(for_publishers(broker))
    for number in range(400):
        publisher.publish("t", b"%06d" % number + BIRTH, qos=(0, 0, 0, 1, 0, 2)[number % 6])
    publisher.publish("t", b"end", qos=1)
    found = numbers(reader)
    assert sorted(found) == list(range(400))
    for at, number in enumerate(found):
        assert all(earlier in found[:at] for earlier in range(number) if earlier % 6 in (0, 1, 2, 4))


def test_a_ping_does_not_wait_for_the_whole_burst(spawn, join):
    broker = spawn(shards=1)
    reader = join(broker, "t")
    burst(join(for_publishers(broker)), "t", 1000)
    reader.send(PING)
    before = 0
    while (found := reader.receive()).kind == PUBLISH:
        before += 1
    assert found.kind == PINGRESP
    assert before < 500


def test_a_retained_message_follows_the_older_live_ones_of_its_topic(spawn, join):
    broker = spawn(shards=1)
    reader, publisher = join(broker, "t/#"), join(for_publishers(broker))
    burst(publisher, "t/burst", 400)
    for value in (b"old", b"new"):
        publisher.publish("t/state", value, qos=1, retain=True)
    reader.send(subscribe(V5, 9, ("t/state", 0), block=properties(subscription_id=7)))
    states = []
    while len(states) < 3:
        if (found := reader.receive()).kind == PUBLISH and found.topic == "t/state":
            states.append((found.payload, found.retain))
    assert states == [(b"old", False), (b"new", False), (b"new", True)]


@pytest.mark.parametrize("shards", [1, 4])
@long_burst
def test_the_largest_queue_is_cut_at_a_quarter_of_memory_max(spawn, join, shards):
    broker = spawn(conf="mqtt: {limits: {memory-max: 256MiB}}", shards=shards)
    small, large, publisher = join(broker, "small"), join(broker, "large"), join(for_publishers(broker))
    large.subscribe("fence", 1)
    burst(publisher, "small", 250)
    for _ in range(10):
        burst(publisher, "large", 200)
    await_counted(broker, 251 + 2010)
    assert broker.metric("corqtt_held_bytes") < 70 << 20
    assert numbers(small) == list(range(250))
    # PUBACK does not wait for the reader's shard, which may still be cutting
    publisher.publish("fence", qos=1)
    arrived, deadline = 0, Deadline("each message has arrived or is counted")
    while large.expect_message().topic != "fence":
        arrived += 1
    while arrived + (lost := dropped(broker)) < 2010:
        deadline.pause()
    assert lost > 500
    assert arrived + lost == 2010
    large.expect_alive()


@pytest.mark.full
def test_a_reader_without_progress_loses_its_queue_and_a_slow_one_does_not(spawn, join):
    broker = spawn(shards=1)
    # What fills the kernel's buffers counts as progress. With those of loopback, that alone would last a minute or more.
    stalled = join(dataclasses.replace(broker.endpoint, receive_buffer=4096), "t", name="stalled")
    slow = join(broker, "t", qos=1)
    burst(join(for_publishers(broker)), "t", 600)
    deadline, found = Deadline("the stalled reader's messages are dropped", 60), []
    while not dropped(broker):
        # about 200 kB a second
        found.append(int(slow.expect_message().payload[:6]))
        time.sleep(min(0.25, deadline.left()))
    assert found + numbers(slow) == list(range(600))
    for _ in range(601 - dropped(broker)):
        stalled.expect_message()
    stalled.expect_alive()


@pytest.mark.full
@long_burst
def test_steady_readers_near_the_minimum_rate_lose_nothing_in_a_minute(spawn, join):
    """Some have read fast before, which makes their receive buffers grow and their windows open rarely."""
    broker, payload = spawn(shards=1), bytes(8000)
    # messages of 8 kB in each half second, and the messages that are read at once
    readers = [(join(broker, "t"), pace, fast) for pace in (1, 2, 4, 5, 7) for fast in (0, 500)]
    burst(join(for_publishers(broker)), "t", 2500, payload)
    for reader, _, fast in readers:
        for _ in range(fast):
            reader.expect_message()
    for _ in range(120):
        for reader, pace, _ in readers:
            for _ in range(pace):
                reader.expect_message()
        time.sleep(0.47)
    assert dropped(broker) == 0


@long_burst
def test_a_stop_does_not_wait_for_a_long_overflow_queue(spawn, join):
    broker = spawn(shards=1)
    reader = join(broker, "t")
    burst(join(for_publishers(broker)), "t", 2000)
    broker.terminate()
    arrived = 0
    while (found := reader.receive()).kind == PUBLISH:
        arrived += 1
        time.sleep(0.02)
    assert (found.reason, broker.wait()) == (0x8B, 0)
    assert 100 < arrived < 1000


def test_what_waits_for_a_reader_that_leaves_is_counted_and_freed(spawn, join):
    broker = spawn(shards=1)
    reader = join(broker, "t")
    burst(join(for_publishers(broker)), "t", 600)
    await_counted(broker, 601)
    reader.reset()
    deadline = Deadline("the memory is free")
    while broker.metric("corqtt_held_bytes") > 1 << 20:
        deadline.pause()
    assert dropped(broker, "offline") > 300
