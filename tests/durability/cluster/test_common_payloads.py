# SPDX-License-Identifier: Apache-2.0
"""A large message that many moving queues have does not travel with each of them."""

import os

import pytest

from harness import V5, Deadline, unique
from harness.cluster import get
from harness.sessions import asking, resumed, sleeper
from harness.wire import CONNACK, opened

DEVICES, IMAGE_BYTES, PAGES_AT_ONCE = 20, 256 << 10, 4


def test_an_image_that_waits_for_many_devices_moves_only_with_the_first_of_them(own_cluster):
    cluster, topic, image = own_cluster(), unique("t/"), os.urandom(IMAGE_BYTES)
    _, new, old = cluster.nodes
    names = [sleeper(old, topic) for _ in range(DEVICES)]
    assert opened(old)[0].publish(topic, image, qos=1).reason == 0

    def received():
        return new.metric("corqtt_link_bytes_received_total", peer="node3")

    before = received()
    for device in [asking(new, V5, name) for name in names]:
        assert device.expect(CONNACK).resumed
        assert device.expect_message().payload == image
    assert IMAGE_BYTES <= received() - before < (PAGES_AT_ONCE + 2) * IMAGE_BYTES


@pytest.mark.full
def test_a_removal_sends_an_image_for_many_offline_devices_only_a_few_times_to_each_node(own_cluster):
    # copies of the stores would use the same links
    cluster, topic, image = own_cluster(cluster={"replicas": 1}), unique("t/"), os.urandom(5 << 20)
    *staying, old = cluster.nodes
    names = [sleeper(old, topic) for _ in range(60)]
    assert opened(old)[0].publish(topic, image, qos=1).reason == 0
    assert get(old, "/api/v1/node/node3?leave=true", method="DELETE")[0] == 200
    # the series go with the node
    deadline, received = Deadline("the node has left"), 0
    while old.is_running:
        received = max(received, *(node.metric("corqtt_link_bytes_received_total", peer="node3") for node in staying))
        deadline.pause()
    assert old.wait() == 0
    assert len(image) <= received < (PAGES_AT_ONCE + 1) * len(image)
    for name in names[::20]:
        assert resumed(staying[0], V5, name).expect_message().payload == image
