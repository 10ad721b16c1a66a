# SPDX-License-Identifier: Apache-2.0
"""Connections whose end comes while the broker does something else."""

import os
import resource
import signal

import pytest

from harness import V311, transport, unique
from harness.wire import PING, PINGRESP, PUBLISH, connect, disconnect, publish, will_of

# there each PUBLISH waits for an answer
at_once = pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles answer late")


def test_clients_outlive_a_broker_that_stood_still(spawn, wire):
    """Their pings wait in its sockets, and count before its timers do."""
    broker = spawn()
    client = wire(V311, broker)
    client.connect(keep_alive=1)
    broker.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, broker.process.pid, os.WSTOPPED)
    try:
        assert not client.drip([PING] * 4, 0.7)
    finally:
        broker.process.send_signal(signal.SIGCONT)
    for _ in range(4):
        client.expect(PINGRESP)


@at_once
def test_who_comes_back_at_once_is_heard_out_first(wire):
    """What it sent before it closed takes the broker more than one read."""
    topic = unique("t")
    watcher = wire(V311)
    watcher.connect()
    watcher.subscribe(f"{topic}/#", 1)
    client_id = unique("c")
    for number in range(20):
        client = wire(V311)
        client.connect(client_id, will=will_of(V311, f"{topic}/will", b"gone"))
        parts = [publish(V311, f"{topic}/{number}", bytes([part]) * 5000) for part in range(16)]
        client.send(*parts, disconnect(V311))
        client.close()
        again = wire(V311)
        again.connect(client_id)
        again.publish(f"{topic}/{number}", b"end", qos=1)
        found = [watcher.expect(PUBLISH).payload[:3] for _ in range(17)]
        assert found == [bytes([part]) * 3 for part in range(16)] + [b"end"]
        again.send(disconnect(V311))
        again.close()


@at_once
def test_disconnect_counts_though_messages_were_left_unread(wire):
    """[MQTT-3.14.4-3] The kernel answers them with a reset, so that the broker's next write fails before it reads."""
    topic = unique("t")
    watcher, source = wire(V311), wire(V311)
    for each in (watcher, source):
        each.connect()
    watcher.subscribe(f"{topic}/will")
    for number in range(30):
        client = wire(V311)
        client.connect(will=will_of(V311, f"{topic}/will", b"gone"))
        client.subscribe(f"{topic}/{number}")
        source.send(publish(V311, f"{topic}/{number}", bytes(1000)) * 1000)
        client.send(disconnect(V311))
        client.close()
    source.publish(f"{topic}/will", b"end", qos=1)
    assert watcher.expect(PUBLISH).payload == b"end"


@at_once
@pytest.mark.skipif(transport.CHOSEN != "tcp", reason="1,500 handshakes take too long")
def test_a_will_follows_what_its_client_published(wire):
    """[MQTT-4.6.0-6] [MQTT5-4.6.0-5]: also where the message before it is still on its way to most subscribers.

    The acknowledgement of the first one cannot be written, and ends the connection.
    """
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    topic, large = unique("t/"), b"x" * 2000
    watchers = []
    for _ in range(1500):
        watcher = wire(V311)
        # They send no pings, and the last may connect minutes after the first.
        watcher.connect(keep_alive=0)
        watcher.subscribe(topic, 1)
        watchers.append(watcher)
    client = wire(V311)
    client.connect(will=will_of(V311, topic, b"gone"))
    client.send(*(publish(V311, topic, large, qos=1, pid=number) for number in (1, 2)))
    client.reset()
    for watcher in watchers:
        assert watcher.expect_message().payload == large
        assert watcher.expect_message().payload == large
        assert watcher.expect_message().payload == b"gone"


@at_once
def test_an_earlier_connection_does_not_end_a_later_one(spawn, wire):
    """[MQTT-3.1.4-2] [MQTT5-3.1.4-3]: also where it had to wait until the old one was heard out."""
    own = spawn(shards=1)
    for _ in range(60):
        client_id = unique()
        old = wire(V311, own)
        old.connect(client_id, clean=False)
        old.send(publish(V311, "t/x", b"x" * 200) * 300)
        old.close()
        for _ in range(3):
            given_up = wire(V311, own)
            given_up.send(connect(V311, client_id, clean=False))
            given_up.close()
        last = wire(V311, own)
        last.connect(client_id, clean=False)
        for _ in range(3):
            last.expect_alive()
        last.close()


def watched_broker(spawn, wire):
    """A broker with a store, a subscriber, and its topic."""
    # a connection waits one second at most for those before it, and their hundred commits must fit into that on any disk
    own = spawn(shards=1, arguments=["--storage-way=redb", "--storage-sync=never"])
    topic, watcher = unique("t/"), wire(V311, own)
    watcher.connect()
    watcher.subscribe(topic)
    return own, watcher, topic


@at_once
def test_a_client_need_not_wait_for_connack(spawn, wire):
    """Section 3.1.4: what it sends behind CONNECT counts, however soon it is back."""
    own, watcher, topic = watched_broker(spawn, wire)
    client_id = unique()
    payloads = [str(number).encode() for number in range(50)]
    for payload in payloads:
        client = wire(V311, own)
        client.send(connect(V311, client_id, clean=False) + publish(V311, topic, payload) + disconnect(V311))
        client.close()
    assert sorted(watcher.expect_message().payload for _ in payloads) == sorted(payloads)


@at_once
@pytest.mark.skipif(transport.CHOSEN != "tcp", reason="a handshake needs a broker that runs")
def test_what_follows_connect_counts_although_its_connection_is_open_at_the_take_over(spawn, wire):
    """Both CONNECTs are read in one turn, so the second comes while the first waits for the store."""
    own, watcher, topic = watched_broker(spawn, wire)
    client_id = unique()
    payloads = [b"first", b"second"]
    own.process.send_signal(signal.SIGSTOP)
    for payload in payloads:
        wire(V311, own).send(connect(V311, client_id, clean=False) + publish(V311, topic, payload))
    own.process.send_signal(signal.SIGCONT)
    assert sorted(watcher.expect_message().payload for _ in payloads) == payloads
