# SPDX-License-Identifier: Apache-2.0
"""A large message that many moving queues have does not travel with each of them."""

import os

from harness import V5, unique
from harness.sessions import asking, sleeper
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
