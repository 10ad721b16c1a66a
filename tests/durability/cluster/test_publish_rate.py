# SPDX-License-Identifier: Apache-2.0
"""A client above its `publish-rate` that connects again to another node."""

import pytest

from harness import V5
from harness.cluster import running
from harness.sessions import admitted
from harness.wire import disconnect, publish, will_of


@pytest.mark.full
def test_its_unread_messages_and_its_disconnect_count(tmp_path):
    with running(tmp_path, mqtt={"limits": {"publish-rate": 1}}) as cluster:
        first, second, _ = cluster.nodes
        reader, _ = admitted(first, V5, "reader")
        reader.subscribe("t")
        for name, settings in {"clean": {"clean": True, "block": None}, "persistent": {}}.items():
            old, _ = admitted(first, V5, name, will=will_of(V5, "t", b"will"), **settings)
            old.send(*(publish(V5, "t", b"%d" % number) for number in range(50)), disconnect(V5))
            assert reader.expect_message().payload == b"0"
            old.close()
            admitted(second, V5, name, **settings)
            assert [reader.expect_message().payload for _ in range(1, 50)] == [b"%d" % number for number in range(1, 50)]
            reader.publish("t", b"end")
            assert reader.expect_message().payload == b"end"
