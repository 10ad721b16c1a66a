# SPDX-License-Identifier: Apache-2.0
"""Messages for sessions whose node is down, and their clients."""

import os
import signal
import time

import pytest

from harness import V5, V311, Deadline, unique
from harness.faults.nodes import leader
from harness.sessions import admitted, asking, await_held, is_unanswered, payloads_so_far, resumed, sleeper, throughout
from harness.traffic.backlog import Consumer, Producer, dropped
from harness.wire import CONNACK, opened, persistent

QUOTA_EXCEEDED = 0x97
SOON = {"link-stall": "1s"}


def await_outbox_bytes(node, peer, fact):
    deadline = Deadline(f"the metric of the outbox for {peer}")
    while not fact(node.metric("corqtt_outbox_bytes", peer=peer)):
        deadline.pause()


def test_what_is_acknowledged_for_a_dead_node_outlives_both_nodes(own_cluster):
    cluster = own_cluster(cluster=SOON)
    topics, payloads = {qos: unique("t/") for qos in (1, 2)}, [b"%d" % number for number in range(5)]
    names = {qos: sleeper(cluster.nodes[2], topic) for qos, topic in topics.items()}
    publisher, _ = admitted(cluster.nodes[1], V5, unique("c"))
    cluster.nodes[2].kill()
    for qos, topic in topics.items():
        for payload in payloads:
            assert publisher.publish(topic, payload, qos=qos).reason == 0
    cluster.nodes[1].kill()
    cluster.bring_back(1, 2)
    # a message of another connection might overtake them
    await_held(cluster.nodes[1], [])
    publisher, _ = opened(cluster.nodes[1])
    for qos, topic in topics.items():
        client = resumed(cluster.nodes[2], V5, names[qos])
        assert [client.expect_message().payload for _ in payloads] == payloads
        assert payloads_so_far(client, publisher, topic, qos) == []


def test_a_node_tells_what_it_holds_for_whom(own_cluster):
    cluster, topic = own_cluster(cluster=SOON), unique("t/")
    first, second, third = cluster.nodes
    sleeper(third, topic)
    publisher, _ = opened(first)
    await_held(first, [])
    began = time.monotonic()
    third.kill()
    for _ in range(3):
        assert publisher.publish(topic, bytes(1000), qos=1).reason == 0
    (held,) = await_held(first, ["node3"], messages=3)
    assert held.keys() == {"node", "messages", "bytes", "age_seconds"}
    assert held["messages"] == 3
    assert held["bytes"] >= 3000
    assert 0 <= held["age_seconds"] <= time.monotonic() - began + 1
    await_outbox_bytes(first, "node3", lambda found: found >= 3000)
    await_held(second, [])
    cluster.bring_back(2)
    await_held(first, [])
    await_outbox_bytes(first, "node3", lambda found: found == 0)


def test_a_full_outbox_refuses_and_keeps_what_it_has(own_cluster):
    cluster, topic = own_cluster(cluster=SOON | {"outbox-bytes": "1MiB"}), unique("t/")
    name = sleeper(cluster.nodes[2], topic)
    publisher, _ = opened(cluster.nodes[0])
    cluster.nodes[2].kill()
    filler, taken = bytes(64 << 10), 0
    while (reason := publisher.publish(topic, bytes([taken]) + filler, qos=1).reason) == 0:
        taken += 1
        assert taken <= 16, "more than the outbox has room for"
    assert reason == QUOTA_EXCEEDED
    assert taken > 0
    for percent in ("percent=5", "percent=8"):
        cluster.nodes[0].await_line("an outbox fills up", percent)
    deadline, shards = Deadline("the refusal is counted"), range(int(os.environ.get("CORQTT_TEST_SHARDS", "1")))
    while sum(cluster.nodes[0].metric("corqtt_messages_dropped_total", shard=at, reason="outbox-full") for at in shards) != 1:
        deadline.pause()
    # nobody gets what is refused, or each repeat would be one more copy
    watcher, _ = opened(cluster.nodes[0])
    watcher.subscribe(topic, 0)
    assert publisher.publish(topic, b"x" + filler, qos=2).reason == QUOTA_EXCEEDED
    publisher.publish(topic, b"next")
    assert watcher.expect_message().payload == b"next"
    # no matching subscribers: other topics do not notice
    assert publisher.publish(unique("t/"), filler, qos=1).reason == 0x10
    cluster.bring_back(2)
    await_held(cluster.nodes[0], [])
    found = payloads_so_far(resumed(cluster.nodes[2], V5, name), publisher, topic, 1)
    assert [payload[0] for payload in found] == list(range(taken))


def test_what_a_full_store_has_no_room_for_waits_in_the_outbox(own_cluster):
    cluster, topic = own_cluster(), unique("t/")
    cluster.nodes[2].stop()
    cluster.nodes[2] = cluster.spawn(2, mqtt={"limits": {"store-bytes": 4 << 20}})
    cluster.await_ready()
    name = sleeper(cluster.nodes[2], topic)
    publisher, _ = opened(cluster.nodes[0])
    deadline, sent = Deadline("the first node keeps messages for the third", 60), 0
    while not cluster.nodes[0].metric("corqtt_outbox_messages", peer="node3"):
        filler = bytes(64 << 10) * (sent < 100)
        assert publisher.publish(topic, sent.to_bytes(4, "big") + filler, qos=1).reason == 0
        sent += 1
        deadline.pause()
    client = resumed(cluster.nodes[2], V5, name)
    assert [int.from_bytes(client.expect_message().payload[:4], "big") for _ in range(sent)] == list(range(sent))


@pytest.mark.full
def test_a_publisher_is_refused_once_its_own_store_is_full_too(own_cluster):
    cluster, topic = own_cluster(mqtt={"limits": {"store-bytes": 4 << 20}}), unique("t/")
    name = sleeper(cluster.nodes[2], topic)
    (publisher, _), (live, _) = opened(cluster.nodes[0]), opened(cluster.nodes[0])
    live.subscribe(topic, 0)
    taken = 0
    while (reason := publisher.publish(topic, taken.to_bytes(4, "big") + os.urandom(50_000), qos=1).reason) == 0:
        assert int.from_bytes(live.expect_message().payload[:4], "big") == taken
        taken += 1
    assert reason == QUOTA_EXCEEDED and cluster.nodes[0].metric("corqtt_store_full") == 1
    publisher.publish(topic, b"end")
    assert live.expect_message().payload == b"end"
    client = resumed(cluster.nodes[2], V5, name)
    assert [int.from_bytes(client.expect_message().payload[:4], "big") for _ in range(taken)] == list(range(taken))


def test_a_full_outbox_drops_its_oldest_if_told_to(own_cluster):
    cluster, topic = own_cluster(cluster=SOON | {"outbox-bytes": "1MiB", "outbox-full": "drop-oldest"}), unique("t/")
    name = sleeper(cluster.nodes[2], topic)
    publisher, _ = opened(cluster.nodes[0])
    cluster.nodes[2].kill()
    filler, numbers = bytes(64 << 10), list(range(40))
    for number in numbers:
        assert publisher.publish(topic, bytes([number]) + filler, qos=1).reason == 0
    cluster.bring_back(2)
    await_held(cluster.nodes[0], [])
    kept = [payload[0] for payload in payloads_so_far(resumed(cluster.nodes[2], V5, name), publisher, topic, 1)]
    assert 0 < len(kept) <= 16
    # what was given to the link before that ended stays: one for each link-stall
    newest = [number for place, number in enumerate(kept) if number != place]
    assert len(newest) >= 8
    assert newest == numbers[-len(newest) :]


@pytest.mark.full
def test_a_full_outbox_refuses_in_any_case_on_a_node_with_an_output(own_cluster):
    declared = {"shared": {"declared": [{"group": "workers", "filter": "jobs"}]}}
    cluster = own_cluster(cluster=SOON | {"outbox-bytes": "1MiB", "outbox-full": "drop-oldest", "replicas": 1}, mqtt=declared)
    name = sleeper(cluster.nodes[2], topic := unique("t/"))
    publisher, _ = opened(cluster.nodes[0])
    cluster.nodes[2].kill()
    reasons = [publisher.publish(topic, bytes([number]) + bytes(64 << 10), qos=1).reason for number in range(40)]
    taken = reasons.count(0)
    assert 0 < taken <= 16
    assert reasons[taken:] == [QUOTA_EXCEEDED] * (40 - taken)
    cluster.bring_back(2)
    await_held(cluster.nodes[0], [])
    kept = payloads_so_far(resumed(cluster.nodes[2], V5, name), publisher, topic, 1)
    assert [payload[0] for payload in kept] == list(range(taken))


@pytest.mark.full
@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("absence", ["killed", "paused"])
def test_a_queue_that_refuses_takes_all_that_an_outbox_has_acknowledged(own_cluster, absence, qos):
    limit, numbers = 4, list(range(30))
    limits = {"limits": {"queue-messages": limit, "queue-full": "reject"}}
    cluster = own_cluster(cluster=SOON | {"replicas": 1}, mqtt=limits)
    # the sender has to keep its lease
    sender, receiver = (place for place in cluster.places if place != leader(cluster))
    consumer, producer = Consumer().begin(cluster.nodes[receiver], "t").leave(), Producer(cluster.nodes[sender])
    producer.fill("t", numbers[:limit], qos)
    if absence == "killed":
        cluster.nodes[receiver].kill()
        producer.fill("t", numbers[limit:], qos)
        cluster.bring_back(receiver)
    else:
        # these are sent before they are acknowledged, so their receiver takes them for new ones
        cluster.nodes[receiver].process.send_signal(signal.SIGSTOP)
        producer.fill("t", numbers[limit:], qos)
        cluster.nodes[receiver].process.send_signal(signal.SIGCONT)
    await_held(cluster.nodes[sender], [])
    assert producer.offer([("t", b"new", None)], qos) == [QUOTA_EXCEEDED]
    node = cluster.nodes[receiver]
    assert consumer.resume(node).take(len(numbers)).drain(node) == numbers
    assert dropped(cluster.nodes[sender]) == 0


def test_clients_wait_for_the_node_that_holds_their_sessions(own_cluster):
    """Unless they ask for a Clean Start."""
    cluster, topic = own_cluster(cluster=SOON | {"holder-timeout": "300s", "replicas": 1}), unique("t/")
    names = {version: sleeper(cluster.nodes[2], topic, version) for version in (V311, V5)}
    impatient = sleeper(cluster.nodes[2], topic)
    publisher, _ = opened(cluster.nodes[0])
    publisher.publish(topic, b"queued", qos=2)
    cluster.nodes[2].kill()
    publisher.publish(topic, b"held", qos=2)
    waiting = [asking(cluster.nodes[1], version, name) for version, name in names.items()]
    assert not admitted(cluster.nodes[1], V5, impatient, clean=True)[1].resumed
    assert all(is_unanswered(client, 0) for client in waiting)
    cluster.bring_back(2)
    for client in waiting:
        assert client.expect(CONNACK).resumed
        assert [client.expect_message().payload for _ in range(2)] == [b"queued", b"held"]


@pytest.mark.parametrize("expires", (False, True), ids=("lasts", "expires-meanwhile"))
def test_a_session_starts_fresh_without_its_holder_and_gets_what_was_stranded_late(own_cluster, expires):
    """As far as it has subscribed to that again."""
    cluster, base = own_cluster(cluster=SOON | {"holder-timeout": "6s", "replicas": 1}), unique("t")
    topic = f"{base}/wanted"
    name = sleeper(cluster.nodes[2], f"{base}/+", **persistent(V5, 12 if expires else 600))
    expired_at = time.monotonic() + 13
    publisher, _ = opened(cluster.nodes[0])
    publisher.publish(f"{base}/other", b"not wanted any more", qos=1)
    for qos in (1, 2):
        publisher.publish(topic, b"queued %d" % qos, qos=qos)
    cluster.nodes[2].kill()
    assert publisher.publish(topic, b"held", qos=2).reason == 0
    client, connack = admitted(cluster.nodes[1], V5, name)
    assert not connack.resumed
    client.subscribe(topic, 2)
    early = payloads_so_far(client, publisher, topic, 2)
    if expires:
        for _ in throughout(expired_at - time.monotonic()):
            client.expect_alive()
    cluster.bring_back(2)
    late = [client.expect_message().payload for _ in range(3 - len(early))]
    assert sorted(early + late) == [b"held", b"queued 1", b"queued 2"]
    await_held(cluster.nodes[0], [])
    for node in cluster.nodes:
        assert payloads_so_far(client, opened(node)[0], topic, 2) == []
