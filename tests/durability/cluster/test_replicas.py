# SPDX-License-Identifier: Apache-2.0
"""Each node's store has copies on two other nodes."""

import contextlib
import json
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest

from harness import DEADLINE, V5, Deadline, unique
from harness.auth.plant import publish_numbered
from harness.broker import binary
from harness.cluster import Cluster, await_equal_tables, get, place_of
from harness.faults.keeping import READY_SECONDS, Plan, run
from harness.faults.losses import destroy, fill, replace, small_disks
from harness.faults.nodes import stopped
from harness.http import Api
from harness.pruning import topics
from harness.servers.redis import store_flags
from harness.sessions import (
    HASTY,
    admitted,
    asking,
    await_adoption,
    is_logged,
    is_unanswered,
    leave,
    payloads_so_far,
    resumed,
    sleeper,
    throughout,
)

NO_SUBSCRIBERS, QUOTA_EXCEEDED = 0x10, 0x97
BACKLOG = 10_000


def queued_at(node, publisher_node):
    """A new session with one queued message."""
    name = sleeper(node, topic := unique("t/"))
    publisher, _ = admitted(publisher_node, V5, unique("c"))
    assert publisher.publish(topic, b"queued", qos=2).reason == 0
    leave(publisher)
    return name, topic


def assert_whole(node, name, topic):
    client = resumed(node, V5, name)
    assert client.expect_message().payload == b"queued"
    assert payloads_so_far(client, admitted(node, V5, unique("c"))[0], topic, 2) == []


def store_command(cluster, path, *words):
    command = [binary(), "store", *words, *store_flags(cluster.store, path)]
    return subprocess.run(command, input="", capture_output=True, text=True, timeout=DEADLINE, check=False)


def dumped(cluster, path):
    """The keys of a store, by table."""
    done = store_command(cluster, path, "dump")
    assert done.returncode == 0, done.stderr
    tables = {}
    for row in map(json.loads, done.stdout.splitlines()[1:-1]):
        tables.setdefault(row["table"], set()).add(bytes.fromhex(row["key"]))
    return tables


def test_nothing_acknowledged_is_lost_with_the_founder_and_its_disk(tmp_path):
    plan = Plan("kill-leader", seconds=0, margin=1.5, rate=20, for_good=True, dead_node_timeout=3, holder_timeout=3)
    figures, details = run(plan, parent=tmp_path)
    print(details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


def test_an_empty_node_replaces_its_namesake_after_the_adoption_and_the_operator_sees_it(own_cluster):
    cluster = own_cluster(cluster=dict(HASTY))
    first = cluster.nodes[0]
    assert [copy["node"] for copy in cluster.stores()["node3"]["copies"] if copy["voter"]] == ["node1", "node2", "node3"]
    session = queued_at(cluster.nodes[2], first)
    # The adoption of this queue is still under way when the empty node next asks for its place.
    backlog = sleeper(cluster.nodes[2], "backlog")
    publish_numbered(admitted(cluster.nodes[2], V5, unique("c"))[0], "backlog", BACKLOG, size=1000)
    destroy(cluster, 2)
    status, answer = get(first, "/readyz?copies=complete")
    assert status == 503, answer
    with ThreadPoolExecutor() as pool:
        replacing = pool.submit(replace, cluster, 2)
        deadline = Deadline("the first store is at risk", READY_SECONDS)
        while first.metric("corqtt_replication_survives_loss", store="node1"):
            deadline.pause()
        replacing.result()
    cluster.await_copies(seconds=READY_SECONDS)
    assert first.metric("corqtt_replication_voters", store="node1") == 3
    assert_whole(cluster.nodes[2], *session)
    assert [of["queue"] for of in get(first, f"/api/v1/cluster/clients?search={backlog}")[1]] == [BACKLOG]


@pytest.mark.parametrize("store", ["redb", pytest.param("fjall", marks=pytest.mark.full)])
def test_an_adopted_node_gets_its_store_back_and_keeps_its_retained_messages(own_cluster, store):
    cluster = own_cluster(store=store, cluster=dict(HASTY))
    first, _, third = cluster.nodes
    session = queued_at(third, first)
    assert admitted(third, V5, unique("c"))[0].publish("state", b"on", qos=1, retain=True).reason == NO_SUBSCRIBERS
    mark = third.log_mark()
    with stopped(cluster, 2, 0):
        await_adoption(cluster, 2)
    third.await_lines(lambda _: third.starts == 2, "node3 begins anew", READY_SECONDS)
    assert " retained=1 " in third.await_line("store is restored", since=mark)
    cluster.await_copies(2, READY_SECONDS)
    assert_whole(third, *session)


@pytest.mark.full
@pytest.mark.parametrize("is_adopted", [False, True], ids=["at-once", "adopted"])
def test_a_node_that_starts_from_an_old_copy_of_its_disk_discards_its_retained_messages(own_cluster, is_adopted):
    cluster = own_cluster(store="fjall", cluster=dict(HASTY) if is_adopted else {})
    disk, old = cluster.directory / "2", cluster.directory / "old"

    def publish(topic, payload):
        publisher, _ = admitted(cluster.nodes[0], V5, unique("c"), clean=True, block=None)
        assert publisher.publish(topic, payload, qos=1, retain=True).reason == NO_SUBSCRIBERS

    publish("kept", b"on")
    publish("cleared", b"on")
    with stopped(cluster, 2, 0):
        shutil.copytree(disk, old, ignore=shutil.ignore_patterns("RESERVE"))
    cluster.await_copies(2, READY_SECONDS)
    publish("cleared", b"")
    # the next entry of the log follows the deletion
    session = queued_at(cluster.nodes[2], cluster.nodes[0])
    destroy(cluster, 2)
    if is_adopted:
        await_adoption(cluster, 2)
    old.rename(disk)
    cluster.nodes[2] = cluster.spawn(2, start_seconds=READY_SECONDS)
    # its peers still have the tombstone, so only the restore shows that the node does not depend on that
    third = cluster.nodes[2]
    third.await_line("its retained messages are discarded")
    third.await_line("store is restored", " retained=0 ")
    cluster.await_copies(2, READY_SECONDS)
    await_equal_tables(cluster)
    assert [topics(Api(node)) for node in cluster.nodes] == [["kept"]] * 3
    assert_whole(third, *session)


def log_bytes(cluster, place):
    """The size of the logs of all copies on a node, without the zeros at their ends."""
    segments = (cluster.directory / str(place) / "store").glob("replicas/*/log/0*")
    return sum(len(path.read_bytes().rstrip(b"\0")) for path in segments)


@pytest.mark.parametrize("store", ["fjall", pytest.param("redb", marks=pytest.mark.full)])
def test_retained_messages_skip_the_logs_and_survive_a_kill_of_all_nodes(own_cluster, store):
    cluster = own_cluster(store=store, cluster=dict(HASTY))
    publisher, _ = admitted(cluster.nodes[0], V5, unique("c"))
    payloads = [bytes([number]) * 10_000 for number in range(100)]
    before = log_bytes(cluster, 1)
    # a start applies the log again, which has the first of these and not the last
    for payload in payloads:
        assert publisher.publish("state", payload, qos=1, retain=True).reason == NO_SUBSCRIBERS
    assert 0 < log_bytes(cluster, 1) - before < sum(map(len, payloads))
    for node in cluster.nodes:
        node.kill()
    cluster.bring_back(0, 1, 2)
    for node in cluster.nodes:
        subscriber, _ = admitted(node, V5, unique("c"))
        subscriber.subscribe("state")
        assert subscriber.expect_message().payload == payloads[-1]


def test_the_store_commands_know_of_copies_and_a_missing_store_comes_back_from_them(own_cluster):
    cluster = own_cluster()
    first, second, third = cluster.nodes
    # with the second node down, the first one has every commit
    second.kill()
    assert admitted(third, V5, unique("c"))[0].publish("state", b"on", qos=1, retain=True).reason == NO_SUBSCRIBERS
    name, topic = queued_at(third, first)
    cluster.kill()
    own, (copy,) = cluster.directory / "2/store", (cluster.directory / "0/store/replicas").glob("*-node3")
    own_rows, copied_rows = dumped(cluster, own), dumped(cluster, copy)
    assert name.encode() in own_rows["sessions"] & copied_rows["sessions"]
    assert own_rows["chunks"] == copied_rows["chunks"]
    assert (own_rows["retained"], copied_rows.get("retained")) == ({b"state"}, None)
    assert b"applied" not in own_rows["meta"]
    assert store_command(cluster, copy, "check").returncode == 0

    shutil.rmtree(own)
    refused = store_command(cluster, own, "load", "-", f"--raft-dir={cluster.directory / '2/raft'}")
    assert refused.returncode == 1
    assert "has copies" in refused.stderr
    # the commands have left the only current copy usable
    cluster.bring_back(0, 1, 2)
    assert_whole(cluster.nodes[2], name, topic)
    assert not is_logged(cluster, "corqtt store has changed it")


@pytest.mark.parametrize("settings", [{"cluster": {"replicas": 1}}, {"store": "memory"}], ids=["one-copy", "memory"])
def test_the_next_node_may_not_stop_while_the_majority_needs_it(tmp_path, settings):
    cluster = Cluster(2, directory=tmp_path, level="info", at_once=True, **settings)
    try:
        cluster.nodes.append(cluster.spawn(2))
        cluster.await_copies(2)
        assert get(cluster.nodes[2], "/readyz")[1]["voters"] == 3
        with stopped(cluster, 1, 0):
            assert get(cluster.nodes[2], "/readyz?copies=complete")[0] == 503
            deadline = Deadline("a probe does not wait for a node that is down")
            while get(cluster.nodes[2], "/readyz?rollout")[0] != 200:
                deadline.pause()
            status, answer = get(cluster.nodes[2], "/readyz?copies=complete")
            assert (status, answer["detail"].split(";")[0]) == (503, "the cluster cannot spare a voter")
    finally:
        cluster.kill()


def test_the_operator_adopts_from_the_last_copy_and_is_told_what_may_be_missing(own_cluster):
    cluster = own_cluster(count=5, cluster=HASTY | {"holder-timeout": "300s"})
    _, follower, last = (place_of(copy["node"]) for copy in cluster.stores()["node1"]["copies"])
    api = Api(cluster.nodes[max({1, 2, 3, 4} - {follower, last})])
    assert "is not dead" in api.request("POST", "/api/v1/node/node1/adopt").expect(409)["detail"]
    # without the follower, the last copy has every commit
    destroy(cluster, follower)
    session = queued_at(cluster.nodes[0], cluster.nodes[0])
    destroy(cluster, 0)
    deadline = Deadline("both nodes are dead", READY_SECONDS)
    while f"the copy on node{last + 1} may lack what node1 stored after" not in (
        detail := api.request("POST", "/api/v1/node/node1/adopt").json["detail"]
    ):
        deadline.what = f"a warning instead of: {detail}"
        deadline.pause()
    assert "/api/v1/node/node1/adopt" in api.request("DELETE", "/api/v1/node/node1").expect(409)["detail"]
    assert not is_logged(cluster, "all sessions of a dead node are adopted node=node1")
    answer = api.post("/api/v1/node/node1/adopt", force="true")
    assert answer["adopter"] == f"node{last + 1}"
    assert abs(datetime.fromisoformat(answer["complete_until"]).timestamp() - time.time()) < READY_SECONDS
    # the follower's own store may have had its other copy on node1
    api.request("POST", f"/api/v1/node/node{follower + 1}/adopt", force="true")
    await_adoption(cluster, 0)
    assert_whole(api.broker, *session)


@pytest.mark.full
def test_a_clean_stop_replicates_what_a_relaxed_sync_has_acknowledged(own_cluster):
    cluster = own_cluster(cluster=dict(HASTY), more={"storage-sync": "never"})
    session = queued_at(cluster.nodes[2], cluster.nodes[2])
    cluster.nodes[2].stop()
    await_adoption(cluster, 2)
    assert_whole(cluster.nodes[0], *session)


@pytest.mark.full
def test_two_nodes_that_die_together_are_both_adopted_to_the_end(own_cluster):
    cluster = own_cluster(count=7, cluster=dict(HASTY))
    holders = [{copy["node"] for copy in store["copies"]} for store in cluster.stores().values()]
    pairs = [(one, other) for one in range(7) for other in range(one)]
    dead = next((a, b) for a, b in pairs if f"node{a + 1}" not in holders[b] and f"node{b + 1}" not in holders[a])
    holder, sender = (cluster.nodes[place] for place in dead)
    name, (publisher, _) = sleeper(holder, topic := unique("t/")), admitted(sender, V5, unique("c"))
    destroy(cluster, dead[0])
    assert publisher.publish(topic, b"queued", qos=2).reason == 0
    destroy(cluster, dead[1])
    witness, deadline = min(set(range(7)) - set(dead)), Deadline("both are adopted", READY_SECONDS)
    while sum(store["adopted"] for store in cluster.stores(witness).values()) < 2:
        deadline.pause()
    assert_whole(cluster.nodes[witness], name, topic)


@pytest.mark.full
@pytest.mark.parametrize("store", ["redb", "fjall"])
@pytest.mark.parametrize("full", [(0,), (1, 2), (0, 1, 2)], ids=["own", "followers", "all"])
def test_full_disks_refuse_publishers_and_let_queues_drain(tmp_path, store, full):
    with small_disks(tmp_path, range(3), store=store) as cluster:
        first, topic = cluster.nodes[0], unique("t/")
        name, (publisher, _) = sleeper(first, topic), admitted(first, V5, unique("c"), clean=True, block=None)
        assert publisher.publish(topic, b"0", qos=1).reason == 0
        fillers = [fill(cluster.directory / str(place) / "store") for place in full]
        count, deadline = 1, Deadline("a publish is refused", READY_SECONDS)
        while (reason := publisher.publish(topic, b"%-10000d" % count, qos=1).reason) == 0:
            count += 1
            deadline.left()
        assert reason == QUOTA_EXCEEDED
        assert get(first, "/readyz")[0] == 200
        client = resumed(first, V5, name)
        assert [int(client.expect_message().payload) for _ in range(count)] == list(range(count))
        for filler in fillers:
            filler.unlink()
        cluster.await_copies(seconds=READY_SECONDS)
        while publisher.publish(topic, b"again", qos=1).reason:
            deadline.pause()
        assert client.expect_message().payload == b"again"
        assert not is_logged(cluster, "a copy of a store cannot be used")


@pytest.mark.full
@pytest.mark.parametrize("has_room", [True, False], ids=["room-again", "still-full"])
def test_a_session_leaves_a_store_that_was_full_beyond_the_holder_timeout(tmp_path, has_room):
    with small_disks(tmp_path, [0], store="fjall", cluster=HASTY | {"holder-timeout": "3s"}) as cluster:
        (holder, sender, taker), topic = cluster.nodes, unique("t/")
        first, second = sleeper(holder, topic), sleeper(holder, topic)
        publisher, _ = admitted(sender, V5, unique("c"), clean=True, block=None)
        filler, sent = fill(cluster.directory / "0/store"), []
        deadline = Deadline("the session moves", READY_SECONDS)

        def send():
            sent.append(b"%d" % len(sent))
            assert publisher.publish(topic, sent[-1], qos=1).reason == 0
            deadline.pause()

        while sum(each["messages"] for each in get(sender, "/api/v1/cluster/held")[1]) < 10:
            send()
        # the timeout runs from the first hand-over that waits for the outbox
        with contextlib.closing(asking(taker, V5, first)) as waiting:
            assert is_unanswered(waiting, 1)
        assert all(get(sender, "/api/v1/cluster/held")[1] for _ in throughout(3))
        if has_room:
            filler.unlink()
            holder.await_lines(lambda _: is_logged(cluster, "the store has room again"), "the store has room")
        with ThreadPoolExecutor() as pool:
            moving = pool.submit(resumed, taker, V5, second)
            while has_room and not moving.done():
                send()
        client = moving.result()
        received = payloads_so_far(client, publisher, topic, 1)
        if not has_room:
            filler.unlink()
            received += [client.expect_message().payload for _ in sent[len(received) :]]
        assert received == sent
