# SPDX-License-Identifier: Apache-2.0
"""A kill between the commits of two shards: one has done with a message, and the other that is to have it has nothing."""

import pytest

from harness import V5, unique
from harness.servers.redis import store_flags
from harness.wire import PUBACK, PUBREC, Wire, ack, persistent, publish, will_of

# one of so many is for another shard
TRIES = 64


@pytest.fixture(params=("redb", "fjall"))
def start(spawn, request, tmp_path):
    """Starts a broker, always on the same store; `ends`: when the first record of such a message is kept."""
    flags = store_flags(request.param, tmp_path / "store")

    def start(ends):
        return spawn(shards=4, arguments=flags, env={"CORQTT_CRASH_AT": "forward:1"} if ends else None)

    return start


def test_a_retained_message_is_there_once_its_repeat_is_acknowledged(start):
    broker = start(ends=True)
    client = Wire(broker, V5)
    client.connect("publisher", **persistent(V5))
    topics = unique("t/")
    for pid in range(1, TRIES):
        message = {"qos": 2, "retain": True, "pid": pid}
        client.send(publish(V5, f"{topics}/{pid}", b"x", **message))
        if client.receive() is None:
            break
    broker.wait()
    client = Wire(start(ends=False), V5)
    assert client.connect("publisher", **persistent(V5)).resumed
    client.send(publish(V5, f"{topics}/{pid}", b"x", dup=True, **message))
    assert client.expect(PUBREC).pid == pid
    client.subscribe(f"{topics}/{pid}", 1)
    assert client.expect_message().payload == b"x"


def test_a_will_reaches_who_is_kept(start):
    broker = start(ends=True)
    watcher = Wire(broker, V5)
    watcher.connect("watcher", **persistent(V5))
    watcher.subscribe("will", 1)
    for number in range(TRIES):
        client = Wire(broker, V5)
        will = will_of(V5, "will", b"%d" % number)
        client.connect(f"client-{number}", will=will, will_qos=1, **persistent(V5))
        client.close()
        if (found := watcher.receive()) is None:
            break
        watcher.send(ack(PUBACK, found.pid))
    broker.wait()
    watcher = Wire(start(ends=False), V5)
    assert watcher.connect("watcher", **persistent(V5)).resumed
    # behind one whose acknowledgement was not kept
    while watcher.expect_message().payload != b"%d" % number:
        pass
