# SPDX-License-Identifier: Apache-2.0
"""Nodes with small disks: long queues are adopted, or another program takes all space, that of `RESERVE` too."""

import time

import pytest

from harness import V5, Deadline, unique
from harness.cluster import get
from harness.faults.keeping import READY_SECONDS
from harness.faults.losses import fill, small_disks
from harness.sessions import ADOPTION_SECONDS, HASTY, admitted, await_adoption, is_logged, payloads_so_far, resumed, sleeper
from harness.wire import opened, properties, publish, will_of

pytestmark = pytest.mark.full
# a node that can be adopted exits after 10
OUTLASTING_SECONDS = 15
SIZE = 100_000


def starve(cluster, places):
    return [fill(cluster.directory / str(place) / "store") for place in places]


def clean_client(node):
    return admitted(node, V5, unique("c"), clean=True, block=None)[0]


def send(publisher, topic, numbers):
    for number in numbers:
        assert publisher.publish(topic, b"%-*d" % (SIZE, number), qos=1).reason == 0


def received(wire, count):
    return [int(wire.expect_message().payload) for _ in range(count)]


@pytest.mark.parametrize("store", ["redb", "fjall"])
def test_a_node_whose_disk_takes_no_commit_exits_and_is_adopted(tmp_path, store):
    with small_disks(tmp_path, [2], store=store, cluster=dict(HASTY)) as cluster:
        (first, _, third), topic = cluster.nodes, unique("t/")
        name, publisher, sent = sleeper(third, topic), clean_client(first), []
        deadline = Deadline("node3 exits", READY_SECONDS)
        while third.process.poll() is None:
            [filler] = starve(cluster, [2])
            sent.append(b"%-100000d" % len(sent))
            assert publisher.publish(topic, sent[-1], qos=2).reason == 0
            deadline.pause()
        assert third.wait() == 1
        third.await_line("too full for any write", "free some space")
        await_adoption(cluster, 2)
        assert payloads_so_far(resumed(first, V5, name), publisher, topic, 2) == sent

        filler.unlink()
        cluster.nodes[2] = cluster.spawn(2, start_seconds=ADOPTION_SECONDS)
        cluster.await_copies(2, ADOPTION_SECONDS)
        resumed(cluster.nodes[2], V5, name)


def test_a_node_whose_raft_log_has_no_room_is_adopted_and_returns_with_room(tmp_path):
    with small_disks(tmp_path, [2], "16m", "raft", store="fjall", cluster={"dead-node-timeout": "300s"}) as cluster:
        (first, _, third), topic = cluster.nodes, unique("t/")
        name, publisher = sleeper(third, topic), clean_client(first)
        assert publisher.publish(topic, b"queued", qos=1).reason == 0
        filler, deadline = fill(cluster.directory / "2/raft"), Deadline("the log has used up its file")
        while not is_logged(cluster, "no room for raft"):
            opened(first, V5, unique("c"), will=will_of(V5, "will", bytes(3000)))[0].close()
            deadline.left()
        assert resumed(first, V5, name).expect_message().payload == b"queued"
        assert "or is full" in get(third, "/readyz")[1]["detail"]
        filler.unlink()
        third.await_lines(lambda _: third.starts == 2, "the node begins anew", ADOPTION_SECONDS)
        cluster.await_copies(2, ADOPTION_SECONDS)


@pytest.mark.parametrize("obstacle", ["full", "down"])
def test_a_node_whose_disk_takes_no_commit_stays_if_no_majority_could_adopt_it(tmp_path, obstacle):
    with small_disks(tmp_path, range(3), store="fjall", cluster=dict(HASTY)) as cluster:
        (first, _, third), topic = cluster.nodes, unique("t/")
        name, publisher = sleeper(third, topic), clean_client(third)
        assert publisher.publish(topic, b"queued", qos=1).reason == 0
        places = [0, 2] if obstacle == "full" else [2]
        if obstacle == "down":
            first.kill()
        deadline, number = Deadline("the store of node3 commits nothing", READY_SECONDS), 0
        commits, committed_at = None, time.monotonic()
        while time.monotonic() < committed_at + OUTLASTING_SECONDS:
            fillers, number = starve(cluster, places), number + 1
            if number <= 100:
                publisher.send(publish(V5, topic, bytes(100_000), qos=1, pid=number))
            if commits != (commits := third.metric("corqtt_store_commit_seconds_count")):
                committed_at = time.monotonic()
            deadline.pause()
        assert commits > 0
        for filler in fillers:
            filler.unlink()
        third.await_line("the store has room again")
        assert resumed(third, V5, name).expect_message().payload == b"queued"


@pytest.mark.parametrize("store", ["redb", "fjall"])
def test_a_node_without_copies_is_not_ready_while_its_disk_takes_no_commit(tmp_path, store):
    with small_disks(tmp_path, [2], store=store, cluster={"replicas": 1}) as cluster:
        (first, _, third), topic = cluster.nodes, unique("t/")
        # a full store refuses its own node's publishers, so only a peer's messages use up the room in its files
        name, publisher = sleeper(third, topic), clean_client(first)
        assert publisher.publish(topic, b"queued", qos=1).reason == 0
        deadline, number = Deadline("node3 is not ready", READY_SECONDS), 0
        while (answer := get(third, "/readyz"))[0] == 200:
            [filler], number = starve(cluster, [2]), number + 1
            if number <= 100:
                publisher.send(publish(V5, topic, bytes(SIZE), qos=1, pid=number))
            deadline.pause()
        assert "takes no write" in answer[1]["detail"]
        assert third.metric("corqtt_store_unwritable") == 1
        assert get(third, "/healthz")[0] == 200
        filler.unlink()
        cluster.await_ready()
        assert resumed(third, V5, name).expect_message().payload == b"queued"


def test_adopted_queues_do_not_push_messages_out_of_the_adopter(tmp_path):
    with small_disks(tmp_path, range(3), store="fjall", cluster=dict(HASTY)) as cluster:
        survivors, topic = cluster.nodes[:2], unique("t/")
        names, publisher = [sleeper(node, topic) for node in cluster.nodes], clean_client(survivors[0])
        limit = max(node.metric("corqtt_store_queued_max_bytes") for node in survivors)
        count = int(0.6 * limit / SIZE)
        send(publisher, topic, range(count))
        cluster.nodes[2].kill()
        await_adoption(cluster, 2)
        limits = sorted(node.metric("corqtt_store_queued_max_bytes") / limit for node in survivors)
        assert limits == pytest.approx([1, 1.6], abs=0.1)
        holders = [*survivors, max(survivors, key=lambda node: node.metric("corqtt_store_queued_bytes"))]
        for node, name in zip(holders, names, strict=True):
            assert received(resumed(node, V5, name), count) == list(range(count))


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_a_session_that_moves_pushes_no_message_out_and_its_allowance_ends(tmp_path, restarts):
    with small_disks(tmp_path, range(3), store="fjall") as cluster:
        (old, new, _), topic = cluster.nodes, unique("t/")
        mover, bystander = sleeper(old, topic), sleeper(new, topic)
        limit = new.metric("corqtt_store_queued_max_bytes")
        count = int(0.7 * limit / SIZE)
        send(clean_client(new), topic, range(count))
        resumed(new, V5, mover, block=properties(session_expiry=600, receive_maximum=1)).close()
        if restarts:
            new.kill()
            cluster.bring_back(1)
            cluster.await_ready()
            new = cluster.nodes[1]
        assert new.metric("corqtt_store_queued_bytes") > 1.3 * limit
        send(clean_client(new), topic, range(count, count + 20))
        for name in (mover, bystander):
            assert received(resumed(new, V5, name), count + 20) == list(range(count + 20))
        deadline = Deadline("the limit is as before")
        while new.metric("corqtt_store_queued_max_bytes") > 1.1 * limit:
            deadline.pause()


def test_messages_that_adopted_queues_share_do_not_raise_the_limit_for_each_queue(tmp_path):
    with small_disks(tmp_path, range(3), store="fjall", cluster=dict(HASTY)) as cluster:
        *survivors, dead = cluster.nodes
        for _ in range(30):
            sleeper(dead, "all")
        send(clean_client(dead), "all", range(50))
        before = sum(node.metric("corqtt_store_queued_max_bytes") for node in survivors)
        dead.kill()
        await_adoption(cluster, 2)
        rise = sum(node.metric("corqtt_store_queued_max_bytes") for node in survivors) - before
        assert 50 * SIZE < rise < 200 * SIZE
