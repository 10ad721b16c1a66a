# SPDX-License-Identifier: Apache-2.0
"""Thousands of filters that match one topic: more than the broker looks up in one turn."""

import pytest

LEVELS = 12


@pytest.fixture
def everywhere(mqtt):
    """A subscriber of each mixture of levels and `+`, and a topic below which half of them match."""
    subscriber = mqtt.connect()
    mixtures = [
        mqtt.topic(*("+" if bits >> level & 1 else "a" for level in range(LEVELS))) for bits in range(1 << LEVELS)
    ]
    for first in range(0, len(mixtures), 512):
        assert set(subscriber.subscribe(*mixtures[first : first + 512], qos=2)) == {2}
    return subscriber, mqtt.topic(*["a"] * (LEVELS - 1))


def test_order_where_looking_up_takes_several_turns(mqtt, everywhere):
    """[MQTT-3.3.5-1] [MQTT-4.6.0-6] [MQTT5-3.3.4-2] [MQTT5-4.6.0-6]"""
    subscriber, above = everywhere
    other = mqtt.connect()
    other.subscribe(mqtt.topic("#"), qos=2)
    publishers = [mqtt.connect() for _ in range(4)]
    count = 30
    for number in range(count):
        for index, publisher in enumerate(publishers):
            # each to another topic than the last one, so that nothing is known already; some match nothing else
            topic = f"{above}/{index}" if number % 3 else mqtt.topic("b", str(index))
            publisher.send(topic, f"{index} {number}".encode(), index % 3)
    for client, wanted in (other, count), (subscriber, count * 2 // 3):
        messages = client.receive(wanted * len(publishers), 30)
        for index in range(len(publishers)):
            own = [int(text[1]) for text in (each.payload.split() for each in messages) if int(text[0]) == index]
            assert own == [number for number in range(count) if client is other or number % 3]
    assert subscriber.fence(publishers[0]) == []


def test_a_publisher_that_leaves_at_once_was_heard(mqtt, everywhere):
    subscriber, above = everywhere
    for number in range(10):
        publisher = mqtt.connect()
        publisher.send(f"{above}/{number}", b"last", 0)
        publisher.disconnect()
        assert subscriber.receive().topic == f"{above}/{number}"
