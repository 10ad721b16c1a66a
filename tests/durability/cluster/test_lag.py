# SPDX-License-Identifier: Apache-2.0
"""Publishers do not wait for a linked peer that is silent or commits nothing, unless only that peer can answer for a message."""

import contextlib

import pytest

from harness import V5, unique
from harness.faults.nodes import leader, stopped
from harness.faults.slow_disk import slow_disk
from harness.sessions import await_held, is_unanswered, payloads_so_far, resumed, sleeper
from harness.wire import PUBACK, PUBREC, opened, publish

QUOTA_EXCEEDED = 0x97
PATIENT = {"link-stall": "3600s"}


def followers(cluster):
    """The sender has to keep its lease."""
    return [place for place in cluster.places if place != leader(cluster)]


def with_hanging_disk(cluster, directory):
    """The places of a sender and a receiver, and a context in which the receiver's syncs hang."""
    sender, receiver = followers(cluster)
    stall = directory / "stall"
    cluster.nodes[receiver].stop()
    cluster.nodes[receiver] = cluster.spawn(receiver, env=slow_disk(directory, stall_file=stall))
    cluster.await_ready()
    cluster.await_votes()

    @contextlib.contextmanager
    def hanging():
        stall.touch()
        try:
            yield
        finally:
            stall.unlink()

    return sender, receiver, hanging()


@pytest.mark.parametrize("fault", ["stopped", pytest.param("hung-disk", marks=pytest.mark.full)])
def test_the_outbox_acknowledges_for_a_lagging_peer_except_what_is_retained(own_cluster, tmp_path, fault):
    cluster, topic = own_cluster(cluster=PATIENT), unique("t/")
    if fault == "stopped":
        sender, receiver = followers(cluster)
        lagging = stopped(cluster, receiver, 0)
    else:
        sender, receiver, lagging = with_hanging_disk(cluster, tmp_path)
    name = sleeper(cluster.nodes[receiver], topic)
    (retainer, _), (publisher, _) = opened(cluster.nodes[sender]), opened(cluster.nodes[sender])
    with lagging:
        retainer.send(publish(V5, topic, b"retained", qos=1, pid=1, retain=True))
        for qos in (1, 2):
            assert publisher.publish(topic, b"%d" % qos, qos=qos).reason == 0
        # the end of the link would have released this one too
        assert is_unanswered(retainer, 0)
    assert retainer.expect(PUBACK).reason == 0
    await_held(cluster.nodes[sender], [])
    found = payloads_so_far(resumed(cluster.nodes[receiver], V5, name), publisher, topic, 2)
    assert sorted(found) == [b"1", b"2", b"retained"]


@pytest.mark.full
def test_qos_2_that_a_lagging_peer_refuses_for_one_queue_is_not_doubled_in_another(own_cluster, tmp_path):
    limit, topic = 4, unique("t/")
    cluster = own_cluster(cluster=PATIENT, shards=1, mqtt={"limits": {"queue-messages": limit, "queue-full": "reject"}})
    sender, receiver, lagging = with_hanging_disk(cluster, tmp_path)
    (refused, _), (publisher, _), (watcher, _) = (opened(cluster.nodes[sender]) for _ in range(3))
    sleeper(cluster.nodes[receiver], f"{topic}/both")
    assert [publisher.publish(f"{topic}/both", b"queued", qos=2).reason for _ in range(limit)] == [0] * limit
    roomy = sleeper(cluster.nodes[receiver], f"{topic}/+")
    watcher.subscribe(f"{topic}/both", 0)
    with lagging:
        refused.send(publish(V5, f"{topic}/both", b"sent", qos=2, pid=1))
        assert watcher.expect_message().payload == b"sent"
        refused.send(publish(V5, f"{topic}/roomy", b"behind", qos=1, pid=2))
        await_held(cluster.nodes[sender], [f"node{receiver + 1}"], messages=2)
        assert publisher.publish(f"{topic}/roomy", b"unsent", qos=2).reason == 0
        assert is_unanswered(refused, 0)
    assert refused.expect(PUBREC).reason == QUOTA_EXCEEDED
    assert refused.expect(PUBACK).reason == 0
    await_held(cluster.nodes[sender], [])
    found = payloads_so_far(resumed(cluster.nodes[receiver], V5, roomy), publisher, f"{topic}/roomy", 2)
    assert found == [b"sent", b"behind", b"unsent"]
