# SPDX-License-Identifier: Apache-2.0
"""A store goes back and forth between this machine's broker and the one for arm64."""

import os

import pytest

from harness.faults.disks import STORES, retained
from harness.faults.scrubbing import send, store_queues, take_queue
from harness.servers.redis import store_flags
from harness.wire import opened

pytestmark = pytest.mark.skipif("CORQTT_ARM64_BIN" not in os.environ, reason="the stage arm64 builds that broker")


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_each_opens_what_the_other_wrote(spawn, tmp_path, store, end):
    def start(program=None):
        return spawn(arguments=store_flags(store, tmp_path), program=program, level="info", runtime="epoll")

    emulated, broker = os.environ["CORQTT_ARM64_BIN"], start()
    topics = store_queues(broker, 4, 300)
    assert opened(broker)[0].publish("state", b"on", qos=1, retain=True).reason < 0x80
    for program, first in ((emulated, 300), (None, 400)):
        getattr(broker, end)()
        broker = start(program)
        assert retained(broker, "state") == {"state": b"on"}
        send(broker, topics, range(first, first + 100))
    getattr(broker, end)()
    broker = start(emulated)
    assert [take_queue(broker, *each) for each in topics.items()] == [list(range(500))] * 4
