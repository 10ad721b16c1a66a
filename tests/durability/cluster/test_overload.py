# SPDX-License-Identifier: Apache-2.0
"""A full path to a live peer slows those who fill it, and costs nobody a connection or a message."""

import pytest

from harness import V311, unique
from harness.sessions import admitted
from harness.wire import PUBACK, opened, publish

# more than a lane holds, and less than a subscriber's queue
SENDERS, PAYLOAD_BYTES = 60, 900_000


@pytest.mark.parametrize("is_persistent", (False, True), ids=("clean", "persistent"))
def test_a_burst_of_large_messages_disconnects_nobody(own_cluster, is_persistent):
    cluster = own_cluster(cluster={"link-stall": "60s", "outbox-bytes": "16MiB"})
    first, _, third = cluster.nodes
    large, small = unique("large/"), unique("small/")
    subscribers = {topic: admitted(third, V311, unique("c"), clean=not is_persistent)[0] for topic in (large, small)}
    for topic, subscriber in subscribers.items():
        subscriber.subscribe(topic, 1)
    sensors = [opened(first, V311, keep_alive=0)[0] for _ in range(10)]
    senders = [opened(first, V311, keep_alive=0)[0] for _ in range(SENDERS)]
    # all but the last byte, so that the messages are complete at the same moment
    for number, sender in enumerate(senders):
        sender.send(publish(V311, large, bytes([number]) + bytes(PAYLOAD_BYTES), qos=1, pid=1)[:-1])
    for sender in senders:
        sender.send(b"\0")
    for number, sensor in enumerate(sensors):
        sensor.publish(small, bytes([number]), qos=1)
    assert sorted(subscribers[large].expect_message().payload[0] for _ in senders) == list(range(SENDERS))
    assert sorted(subscribers[small].expect_message().payload[0] for _ in sensors) == list(range(len(sensors)))
    for sender in senders:
        sender.expect(PUBACK)
    assert first.metric("corqtt_messages_dropped_total") == 0
