# SPDX-License-Identifier: Apache-2.0
"""While a node is away, its share of a group's work goes to live members, and what is removed stays removed."""

import contextlib
import signal

import pytest

from harness import V5, Deadline, unique
from harness.cluster import await_equal_tables
from harness.http import Api
from harness.servers.redis import Redis
from harness.sessions import admitted, leave, resumed
from harness.wire import PUBREC, opened, publish

CLEAN = {"clean": True, "block": None}
JOBS = [b"%d" % number for number in range(90)]
# longer than a link takes to be missed, and a node to be declared dead
WAIT_SECONDS = 60


def full(*values):
    return pytest.param(*values, marks=pytest.mark.full)


def member(node, group, *, is_kept=False):
    client, _ = admitted(node, V5, unique("m"), **({} if is_kept else CLEAN))
    client.subscribe(group, 1)
    return client


def received(members, count):
    """The payloads that the members get together, until there are so many different ones."""
    payloads, deadline = [], Deadline(f"{count} messages at the live members", WAIT_SECONDS)
    while len(set(payloads)) < count:
        for client in members:
            if client.buffered() or client.drip([b""], 0.05):
                payloads.append(client.expect_message().payload)
        deadline.left()
    return payloads


def publish_jobs(publisher, topic):
    for job in JOBS:
        assert publisher.publish(topic, job, qos=1).reason == 0


@pytest.mark.parametrize(
    "places, is_kept",
    [((0, 1), False), full((0, 1), False), full((1,), False), full((0, 1), True)],
)
def test_a_killed_nodes_share_of_a_group_goes_to_live_members_once(own_cluster, places, is_kept):
    cluster, topic = own_cluster(), unique("jobs/")
    group = f"$share/workers/{topic}"
    live = [member(cluster.nodes[place], group, is_kept=is_kept) for place in places]
    doomed = member(cluster.nodes[2], group, is_kept=is_kept)
    publisher, _ = opened(cluster.nodes[0])
    cluster.nodes[2].kill()
    doomed.close()
    publish_jobs(publisher, topic)
    assert sorted(received(live, len(JOBS))) == sorted(JOBS)

    # the stream to the node is sent when it returns, and a message of the same publisher comes behind it
    cluster.bring_back(2)
    cluster.await_ready(2, seconds=WAIT_SECONDS)
    late, behind = member(cluster.nodes[2], group), unique("behind/")
    late.subscribe(behind, 1)
    assert publisher.publish(behind, b"behind", qos=1).reason == 0
    assert late.expect_message().payload == b"behind"
    for client in live:
        client.expect_alive()


@pytest.mark.full
def test_what_a_member_leaves_behind_waits_for_an_offline_member_on_another_node(own_cluster):
    cluster = own_cluster()
    # the outcome depends on the shard of the offline member, and on how soon its node hears of the other's end
    for node in cluster.nodes[::2] * 10:
        topic, name = unique("jobs/"), unique("absent")
        absent, _ = admitted(cluster.nodes[1], V5, name)
        absent.subscribe(f"$share/workers/{topic}", 1)
        leave(absent)
        worker = member(node, f"$share/workers/{topic}")
        publish_jobs(opened(cluster.nodes[1])[0], topic)
        worker.reset()
        deadline = Deadline("all jobs wait for the offline member")
        while Api(cluster.nodes[1]).get("/api/v1/group", group="workers", filter=topic)["backlog"] < len(JOBS):
            deadline.pause()
        assert sorted(received([resumed(cluster.nodes[1], V5, name)], len(JOBS))) == sorted(JOBS)


def test_a_killed_nodes_share_is_counted_when_the_group_has_no_member_left(own_cluster):
    cluster, topic = own_cluster(), unique("jobs/")
    doomed = member(cluster.nodes[2], f"$share/workers/{topic}")
    publisher, _ = opened(cluster.nodes[0])
    cluster.nodes[2].kill()
    doomed.close()
    publish_jobs(publisher, topic)
    deadline = Deadline("every message is counted", WAIT_SECONDS)
    while cluster.nodes[0].metric("corqtt_messages_dropped_total") != len(JOBS):
        deadline.pause()


@pytest.mark.doubles
@pytest.mark.parametrize("returns", [True, full(False)], ids=["restarted", "adopted"])
def test_a_groups_message_between_shards_goes_to_another_node_if_a_crash_leaves_no_member(own_cluster, returns):
    # with `reject`, a message for clean members has an intent record too; the live member acknowledges nothing
    settings = {"shards": 2, "mqtt": {"limits": {"queue-full": "reject"}, "shared": {"windows": {"workers": len(JOBS)}}}}
    cluster, topic, name = own_cluster(**settings), unique("jobs/"), unique("p")
    cluster.nodes[2].stop()
    cluster.nodes[2] = cluster.spawn(2, env={"CORQTT_CRASH_AT": "forward:1"})
    cluster.await_ready()
    cluster.await_votes()
    group = f"$share/workers/{topic}"
    live = member(cluster.nodes[1], group, is_kept=True)
    # so many that some are on another shard than the publisher
    doomed = [member(cluster.nodes[2], group) for _ in range(30)]
    publisher, _ = admitted(cluster.nodes[2], V5, name)
    for pid, job in enumerate(JOBS, 1):
        publisher.send(publish(V5, topic, job, qos=2, pid=pid))
        if publisher.receive() is None:
            break
    assert cluster.nodes[2].wait() == -signal.SIGABRT
    for client in doomed:
        client.close()

    if returns:
        cluster.bring_back(2)
    while (message := live.receive(WAIT_SECONDS)).payload != job:
        assert int(message.payload) < int(job)
    publisher = resumed(cluster.nodes[2 if returns else 0], V5, name)
    publisher.send(publish(V5, topic, job, qos=2, pid=pid, dup=True))
    assert publisher.expect(PUBREC).reason == 0
    live.expect_alive()


@pytest.mark.parametrize("store", ["redb", full("redb"), full("fjall"), full("redis")])
def test_a_removal_outlives_the_restart_of_all_nodes_that_knew_it(own_cluster, store):
    with contextlib.closing(Redis()) if store == "redis" else contextlib.nullcontext() as redis:
        cluster, prefix = own_cluster(store=store, redis=redis), unique("state/")
        removed, renewed = f"{prefix}/removed", f"{prefix}/renewed"
        publisher, _ = opened(cluster.nodes[0])

        def retain(topic, payload):
            assert publisher.publish(topic, payload, qos=1, retain=True).reason in (0, 0x10)

        retain(removed, b"old")
        retain(renewed, b"old")
        await_equal_tables(cluster)
        cluster.nodes[2].stop()
        retain(removed, b"")
        retain(renewed, b"")
        retain(renewed, b"new")
        for node in cluster.nodes[:2]:
            node.kill()
        cluster.bring_back(0, 1)
        cluster.await_ready(0, 1, seconds=WAIT_SECONDS)
        cluster.bring_back(2)
        cluster.await_ready(seconds=WAIT_SECONDS)
        await_equal_tables(cluster)
        for node in cluster.nodes:
            subscriber, _ = admitted(node, V5, unique("c"))
            subscriber.subscribe(removed)
            subscriber.subscribe(renewed)
            message = subscriber.expect_message()
            assert (message.topic, message.payload) == (renewed, b"new")
        cluster.kill()
