# SPDX-License-Identifier: Apache-2.0
"""Messages from publisher to subscriber: QoS, order, matching, sizes, numbers."""

import os

import pytest

from harness import LARGE_DEADLINE, V5, V31, V311, VERSION_NAMES, VERSIONS
from harness.client import World

QOS = (0, 1, 2)


@pytest.mark.parametrize("granted", QOS)
@pytest.mark.parametrize("published", QOS)
def test_qos_is_the_lower_of_published_and_granted(mqtt, published, granted):
    """[MQTT-3.8.4-6] [MQTT-4.3.1-1] [MQTT5-3.8.4-8] [MQTT5-4.3.1-1]"""
    subscriber, publisher = mqtt.connect(), mqtt.connect()
    assert subscriber.subscribe(mqtt.topic(), qos=granted) == [granted]
    publisher.publish(mqtt.topic(), b"x", published)
    message = subscriber.receive()
    assert (message.topic, message.payload) == (mqtt.topic(), b"x")
    assert message.qos == min(published, granted)
    assert not message.retain
    assert not message.dup
    assert subscriber.fence(publisher) == []


@pytest.mark.parametrize("to", VERSIONS, ids=VERSION_NAMES.get)
def test_versions_hear_each_other(mqtt, to):
    subscriber, publisher = mqtt.connect(version=to), mqtt.connect()
    subscriber.subscribe(mqtt.topic(), qos=2)
    for qos in QOS:
        publisher.publish(mqtt.topic(), b"x", qos)
        assert subscriber.receive().qos == qos


@pytest.mark.parametrize("qos", QOS)
def test_order_per_publisher(mqtt, qos):
    """[MQTT-4.6.0-5] [MQTT-4.6.0-6] [MQTT5-4.6.0-5] [MQTT5-4.6.0-6]"""
    count = 300
    subscribers = [mqtt.connect() for _ in range(2)]
    for subscriber in subscribers:
        subscriber.subscribe(mqtt.topic("#"), qos=qos)
    publishers = [mqtt.connect() for _ in range(3)]
    for number in range(count):
        for index, publisher in enumerate(publishers):
            publisher.send(mqtt.topic(str(index)), str(number).encode(), qos)
    for subscriber in subscribers:
        messages = subscriber.receive(count * len(publishers), 30)
        for index in range(len(publishers)):
            own = [int(each.payload) for each in messages if each.topic == mqtt.topic(str(index))]
            assert own == list(range(count))


def test_fan_out_reaches_each_subscriber_once(mqtt):
    subscribers = [mqtt.connect() for _ in range(50)]
    for index, subscriber in enumerate(subscribers):
        subscriber.subscribe(mqtt.topic(), qos=index % 3)
    publisher = mqtt.connect()
    for number in range(20):
        publisher.publish(mqtt.topic(), str(number).encode(), 2)
    for subscriber in subscribers:
        assert [int(each.payload) for each in subscriber.receive(20)] == list(range(20))
        assert not subscriber.inbox


def test_publisher_hears_itself(mqtt):
    client = mqtt.connect()
    client.subscribe(mqtt.topic(), qos=2)
    client.publish(mqtt.topic(), b"x", 2)
    assert client.receive().payload == b"x"


def test_empty_payload_is_a_message(mqtt):
    """Only with retain does it mean something else."""
    client = mqtt.connect()
    client.subscribe(mqtt.topic())
    client.publish(mqtt.topic())
    assert client.receive().payload == b""


MATCHES = [
    # filter, topics it matches, topics it doesn't; all below the test's own first level
    ("a/b", ["a/b"], ["a", "a/b/c", "a/c", "A/b", "a/b/"]),
    ("a/+", ["a/b", "a/"], ["a", "a/b/c"]),
    ("+/b", ["a/b", "/b"], ["b", "a/a/b"]),
    ("a/#", ["a", "a/", "a/b", "a/b/c"], ["b/a", "ab"]),
    ("#", ["a", "/", "a/b/c"], []),
    ("a/+/c", ["a/b/c", "a//c"], ["a/c", "a/b/b/c", "a/b"]),
    ("+/+/#", ["a/b", "a/b/c/d"], ["a"]),
    ("a/+/#", ["a/b", "a//"], ["a", "b"]),
    ("/a", ["/a"], ["a"]),
    ("a//b", ["a//b"], ["a/b"]),
    # the second é is two characters
    ("a/\u00e9 漢", ["a/\u00e9 漢"], ["a/e 漢", "a/e\u0301 漢", "a/\u00c9 漢"]),
    ("+/\u212b/ ", ["x/\u212b/ "], ["x/\u00c5/ ", "x/\u212b/", "x/\u212b/\u00a0"]),
    ("$a/#", ["$a/b"], ["a/b"]),
]


@pytest.mark.parametrize(("topic_filter", "matching", "other"), MATCHES, ids=[each[0] for each in MATCHES])
def test_filter_matches(mqtt, topic_filter, matching, other):
    """[MQTT-4.7.1-2] [MQTT-4.7.1-3] [MQTT-4.7.3-4] [MQTT5-4.7.1-1] [MQTT5-4.7.1-2] [MQTT5-4.7.3-4]

    What comes has the name that was published: [MQTT-3.3.2-3] [MQTT5-3.3.2-3].
    """
    subscriber, publisher = mqtt.connect(), mqtt.connect()
    subscriber.subscribe(mqtt.topic(topic_filter))
    for topic in (*other, *matching):
        publisher.publish(mqtt.topic(topic), b"x")
    assert [each.topic for each in subscriber.fence(publisher, 0)] == [mqtt.topic(each) for each in matching]


def test_first_level_wildcards_skip_dollar_topics(mqtt):
    """[MQTT-4.7.2-1] [MQTT5-4.7.2-1]"""
    all_topics, one_level, exact, dollar = (mqtt.connect() for _ in range(4))
    publisher = mqtt.connect()
    name = mqtt.topic()
    all_topics.subscribe("#")
    one_level.subscribe(f"+/{name}")
    exact.subscribe(f"$own/{name}")
    dollar.subscribe("$own/#")
    publisher.publish(f"$own/{name}", b"x")
    assert exact.receive().topic == f"$own/{name}"
    assert name in [each.topic.removeprefix("$own/") for each in dollar.fence(publisher, 0)]
    assert one_level.fence(publisher, 0) == []
    assert f"$own/{name}" not in [each.topic for each in all_topics.fence(publisher, 0)]


@pytest.mark.parametrize("qos", QOS)
def test_publish_below_sys_reaches_nobody(mqtt, qos):
    """5.0 is told at QoS 1 and 2; older versions have no word for it and get their ack.

    [MQTT-3.3.5-2] [MQTT5-3.4.2-1]
    """
    if mqtt.version == V5 and qos == 2:
        pytest.skip("paho does not see the code of PUBREC; the wire suite does")
    topic = f"$SYS/{mqtt.topic()}"
    subscriber, publisher = mqtt.connect(), mqtt.connect()
    subscriber.subscribe(topic, qos=2)
    code = publisher.publish(topic, b"x", qos)
    assert code == (0x87 if qos and mqtt.version == V5 else 0)
    assert subscriber.fence(publisher) == []


def test_nobody_listening_is_told(mqtt5):
    """0x10 says that a message matched no subscriber."""
    client = mqtt5.connect()
    assert client.publish(mqtt5.topic(), b"x", 1) == 0x10
    client.subscribe(mqtt5.topic(), qos=1)
    assert client.publish(mqtt5.topic(), b"x", 1) == 0


def test_unsubscribe_ends_delivery(mqtt):
    """[MQTT-3.10.4-1] [MQTT-3.10.4-2] [MQTT5-3.10.4-1] [MQTT5-3.10.4-2]"""
    client = mqtt.connect()
    client.subscribe(mqtt.topic("a"), mqtt.topic("b"))
    codes = client.unsubscribe(mqtt.topic("a"), mqtt.topic("never"))
    if mqtt.version == V5:
        assert codes == [0x00, 0x11]
    client.publish(mqtt.topic("a"), b"x")
    client.publish(mqtt.topic("b"), b"y")
    assert [each.payload for each in client.fence(client)] == [b"y"]


def test_unsubscribe_takes_filters_as_they_are_written(mqtt):
    """[MQTT-3.10.4-1] [MQTT5-3.10.4-1]: not those that match the same topics, or look alike."""
    client = mqtt.connect()
    client.subscribe(mqtt.topic("a", "+"), qos=1)
    others = [mqtt.topic(*levels) for levels in (("a", "b"), ("a", "#"), ("A", "+"), ("a", "+", ""), ("+", "+"))]
    codes = client.unsubscribe(*others, f"$share/g/{mqtt.topic('a', '+')}")
    if mqtt.version == V5:
        assert codes == [0x11] * 6
    client.publish(mqtt.topic("a", "b"), b"heard", 1)
    assert client.receive().payload == b"heard"
    client.unsubscribe(mqtt.topic("a", "+"))
    client.publish(mqtt.topic("a", "b"), b"unheard", 1)
    assert client.fence(client) == []


def test_subscribing_again_loses_nothing(mqtt):
    """[MQTT-3.8.4-3] [MQTT5-3.8.4-4]: a subscription is replaced a hundred times while messages come."""
    subscriber, publisher = mqtt.connect(), mqtt.connect()
    subscriber.subscribe(mqtt.topic(), qos=1)
    answers = []
    for number in range(300):
        publisher.send(mqtt.topic(), str(number).encode(), 1)
        if number % 3 == 0:
            answers.append(subscriber.start_subscribe(mqtt.topic(), qos=1))
    assert [int(each.payload) for each in subscriber.receive(300, 30)] == list(range(300))
    for answer in answers:
        assert subscriber.granted(answer) == [1]


def test_subscribing_again_replaces_the_options(mqtt):
    """[MQTT-3.8.4-3] [MQTT5-3.8.4-3]"""
    client = mqtt.connect()
    assert client.subscribe(mqtt.topic(), qos=2) == [2]
    assert client.subscribe(mqtt.topic(), qos=0) == [0]
    client.publish(mqtt.topic(), b"x", 2)
    assert [each.qos for each in client.fence(client)] == [0]


def test_many_filters_in_one_subscribe(mqtt):
    """[MQTT-3.8.4-4] [MQTT-3.8.4-5] [MQTT5-3.8.4-5] [MQTT5-3.8.4-6]: as if each had come alone, and one SUBACK."""
    client = mqtt.connect()
    filters = [(mqtt.topic(str(index)), index % 3) for index in range(200)]
    assert client.subscribe(*filters) == [index % 3 for index in range(200)]
    for index in range(200):
        client.send(mqtt.topic(str(index)), b"x", 2)
    assert sorted(each.qos for each in client.receive(200)) == sorted(index % 3 for index in range(200))


def test_overlapping_subscriptions_deliver_once_at_the_highest_qos(mqtt):
    """[MQTT-3.3.5-1] [MQTT5-3.3.4-2]"""
    client, publisher = mqtt.connect(), mqtt.connect()
    client.subscribe((mqtt.topic("#"), 0), (mqtt.topic("+"), 2), (mqtt.topic("a"), 1))
    publisher.publish(mqtt.topic("a"), b"x", 2)
    assert [each.qos for each in client.fence(publisher)] == [2]


@pytest.mark.parametrize("version", [*(pytest.param(old, marks=pytest.mark.full) for old in (V31, V311)), V5], ids=VERSION_NAMES.get)
def test_ten_thousand_topics(mqtt):
    """Published by forty clients, heard by one that names each topic and by one with a wildcard."""
    count, publishers = 10_000, [mqtt.connect() for _ in range(40)]
    subscriber, wide = mqtt.connect(), mqtt.connect()
    names = [mqtt.topic(str(index % 100), str(index)) for index in range(count)]
    for start in range(0, count, 500):
        assert subscriber.subscribe(*names[start : start + 500], qos=1) == [1] * 500
    wide.subscribe(mqtt.topic("42", "+"))
    for index, name in enumerate(names):
        publishers[index % len(publishers)].send(name, str(index).encode(), 1)
    # paho needs seconds of CPU time for all, so on a busy machine each part has its own deadline
    got = [int(each.payload) for _ in range(20) for each in subscriber.receive(count // 20)]
    assert sorted(got) == list(range(count))
    for index in range(len(publishers)):
        of_one = [number for number in got if number % len(publishers) == index]
        assert of_one == sorted(of_one)
    assert sorted(int(each.payload) for each in wide.receive(100)) == list(range(42, count, 100))


@pytest.mark.parametrize("mebibytes", [1, 10])
@pytest.mark.parametrize("qos", QOS)
def test_large_payloads_both_ways(roomy, version, mebibytes, qos):
    world = World(roomy, version)
    payload = os.urandom(mebibytes << 20)
    subscriber, publisher = world.connect(), world.connect()
    subscriber.subscribe(world.topic(), qos=qos)
    # one after the other: QoS 0 may be shed while more than the out-buffer's limit waits for a reader
    for head in (b"1", b"2"):
        publisher.publish(world.topic(), head + payload, qos)
        found = subscriber.receive(seconds=LARGE_DEADLINE)
        # no diff of megabytes
        assert (found.payload == head + payload, found.qos) == (True, qos)
    world.close()


@pytest.mark.parametrize("mqtt_version", [V31, V311, V5], ids=["3.1", "3.1.1", "5.0"])
def test_payload_sizes_around_length_boundaries(mqtt5, mqtt_version):
    """Remaining lengths of one, two and three bytes, and the border between copied and shared payloads."""
    client = mqtt5.connect(version=mqtt_version)
    client.subscribe(mqtt5.topic(), qos=1)
    sizes = [0, 1, 90, 127, 128, 2047, 2048, 2049, 16_300, 16_383, 16_384, 65_535, 65_536, 500_000]
    payloads = [os.urandom(size) for size in sizes]
    for payload in payloads:
        client.send(mqtt5.topic(), payload, 1)
    found = [each.payload for each in client.receive(len(sizes))]
    assert [len(each) for each in found] == sizes
    assert found == payloads
