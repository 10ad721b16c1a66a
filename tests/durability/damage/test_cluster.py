# SPDX-License-Identifier: Apache-2.0
"""One node of three with a damaged file: nothing is lost, and the copies become complete without an operator."""

import contextlib
import functools
import shutil
import signal
import time

import pytest

from durability.damage import kinds
from durability.damage.test_single import offline
from harness import DEADLINE, V5, Deadline
from harness.broker import ExitedAtStart
from harness.cluster import running
from harness.faults.damage import flip
from harness.faults.scrubbing import EVENTS, HEALING_SECONDS, LIMITS, scrub, send, store_queues, take_queue
from harness.servers.redis import store_flags
from harness.sessions import UNAVAILABLE, asking, is_unanswered, throughout
from harness.snapshots import fill_log
from harness.wire import CONNACK, Wire, connect, persistent

SESSIONS, MESSAGES = 2, 1500
QUICK = {"fjall-segment-flip-running"}
PLACE = 1


@pytest.fixture(scope="module")
def filled(tmp_path_factory):
    """By store, a cluster that is not running, a copy of its directory, and the sessions of each node."""
    with contextlib.ExitStack() as stack:

        @functools.cache
        def fill(store, has_snapshot):
            parent = tmp_path_factory.mktemp(store)
            cluster = stack.enter_context(running(parent, store=store, mqtt=LIMITS, more=EVENTS, cluster={"replace-dead": True}))
            topics = [store_queues(node, SESSIONS, MESSAGES) for node in cluster.nodes]
            if has_snapshot:
                fill_log(cluster, "x" * 6000)
            cluster.await_copies()
            assert scrub(cluster.nodes[PLACE], kinds.NAME) == []
            cluster.kill()
            cluster.settings["start_seconds"] = HEALING_SECONDS
            kinds.assert_all_known(cluster.directory / str(PLACE), kinds.of_node(store))
            return cluster, shutil.copytree(cluster.directory, parent / "template"), topics

        yield fill


@pytest.fixture
def stopped(request, filled, store):
    cluster, template, topics = filled(store, request.node.callspec.params.get("kind") == "raft-snapshot")
    kinds.reset(cluster.directory, template)
    yield cluster, topics
    cluster.kill()
    # pytest shows it if the test has failed
    print(*(node.log_tail(40) for node in cluster.nodes), sep="\n")
    assert not any(node.panicked for node in cluster.nodes)


def await_healing(cluster):
    """Returns once a pass has found nothing new in complete copies."""
    before = None
    while (findings := scrub(cluster.nodes[PLACE], kinds.NAME)) != before:
        before = findings
        for place in cluster.places:
            cluster.await_copies(place, HEALING_SECONDS)


def assert_nothing_lost(cluster, topics):
    for node, of_node in zip(cluster.nodes, topics, strict=True):
        for name, topic in of_node.items():
            assert take_queue(node, name, topic) == list(range(MESSAGES))


@pytest.mark.parametrize(("store", "kind", "how", "state"), list(kinds.cases(kinds.of_node, QUICK)))
def test_nothing_is_lost(stopped, request, store, kind, how, state):
    cluster, topics = stopped
    if state == "running" or kind == "reserve":
        cluster.bring_back(*cluster.places)
        cluster.await_copies(PLACE)
        deadline = Deadline("the Raft log has its journal")
        while not (cluster.directory / f"{PLACE}/raft/SYNCED").exists():
            deadline.pause()
        if state == "stopped":
            cluster.kill()
    kinds.damage(cluster.directory / str(PLACE), kinds.of_node(store)[kind], how, request.node.name)
    began = time.monotonic()
    if state == "stopped":
        cluster.bring_back(*cluster.places)
    await_healing(cluster)
    assert time.monotonic() - began < HEALING_SECONDS
    assert_nothing_lost(cluster, topics)


@pytest.mark.full
@pytest.mark.parametrize(("store", "name"), [("fjall", "fjall"), ("redb", "corqtt.redb")])
def test_an_engine_that_is_older_than_its_log_is_replaced(stopped, name):
    cluster, topics = stopped
    own = cluster.directory / f"{PLACE}/store"
    older = shutil.copytree(own, cluster.directory / "older")
    segment = own_log(cluster, PLACE, PLACE)
    cluster.bring_back(*cluster.places)
    deadline = Deadline("the log is purged", HEALING_SECONDS)
    while segment.exists():
        store_queues(cluster.nodes[PLACE], SESSIONS, MESSAGES)
        deadline.pause()
    topics = [*topics]
    topics[PLACE] = topics[PLACE] | store_queues(cluster.nodes[PLACE], 1, MESSAGES)
    cluster.kill()
    (own / name).rename(older / "newer")
    (older / name).rename(own / name)
    cluster.bring_back(*cluster.places)
    await_healing(cluster)
    assert "older than its log" in str(scrub(cluster.nodes[PLACE], kinds.NAME))
    assert_nothing_lost(cluster, topics)


def own_log(cluster, place, owner):
    """The newest segment of the log that this node has of that node's store."""
    return kinds.files_of(cluster.directory / str(place), f"store/replicas/.*-node{owner + 1}/{kinds.LOG['segment']}")[-1]


@pytest.mark.full
@pytest.mark.parametrize("store", kinds.ENGINES)
def test_sessions_wait_while_their_only_whole_copy_is_down(stopped):
    cluster, topics = stopped
    cluster.bring_back(0, 1)
    cluster.await_ready(0, 1)
    end = len(own_log(cluster, 1, 0).read_bytes().rstrip(b"\0"))
    send(cluster.nodes[0], topics[0], range(MESSAGES, MESSAGES + 500))
    cluster.kill()
    flip(own_log(cluster, 1, 0), end + 1000)
    cluster.bring_back(1, 2)
    name = next(iter(topics[0]))
    for _ in throughout(20):
        with contextlib.closing(Wire(cluster.nodes[2], V5)) as wire:
            wire.send(connect(V5, name, **persistent(V5)))
            # a CONNECT waits for an adoption for four times connect-timeout
            connack = wire.receive(40 + DEADLINE)
            # the node refuses while it has no majority
            assert connack is None or (connack.kind, connack.reason) == (CONNACK, UNAVAILABLE)
    cluster.bring_back(0)
    await_healing(cluster)
    for name, topic in topics[0].items():
        assert take_queue(cluster.nodes[0], name, topic) == list(range(MESSAGES + 500))


@pytest.mark.full
@pytest.mark.parametrize("store", kinds.ENGINES)
def test_an_owner_is_replaced_when_a_returning_follower_needs_its_damaged_log(stopped, store):
    cluster, topics = stopped
    cluster.bring_back(0, 1)
    cluster.await_ready(0, 1)
    segment = own_log(cluster, PLACE, PLACE)
    end, numbers = len(segment.read_bytes().rstrip(b"\0")), range(MESSAGES + 20_000)
    send(cluster.nodes[PLACE], topics[PLACE], numbers[MESSAGES:])
    # a running node may find the damage, and replace its files, while they are copied
    cluster.nodes[PLACE].process.send_signal(signal.SIGSTOP)
    flip(segment, end + 1000)
    copy = shutil.copytree(cluster.directory / f"{PLACE}/store", cluster.directory / "copy")
    cluster.nodes[PLACE].process.send_signal(signal.SIGCONT)
    assert segment.name in offline("check", *store_flags(store, copy)).stdout
    cluster.bring_back(2)
    cluster.await_copies(PLACE, HEALING_SECONDS)
    await_healing(cluster)
    for name, topic in topics[PLACE].items():
        assert take_queue(cluster.nodes[PLACE], name, topic) == list(numbers)


@pytest.mark.full
@pytest.mark.parametrize("store", ["fjall"])
def test_without_replace_dead_a_damaged_raft_directory_names_that_flag(stopped, monkeypatch):
    cluster, _ = stopped
    monkeypatch.setitem(cluster.cluster, "replace-dead", False)
    (cluster.directory / f"{PLACE}/raft/log.redb").unlink()
    with pytest.raises(ExitedAtStart, match=r"log\.redb is damaged.*--replace-dead"):
        cluster.spawn(PLACE)


@pytest.mark.full
@pytest.mark.parametrize("store", ["redb"])
def test_the_operator_accepts_a_loss_if_every_copy_is_damaged(stopped):
    cluster, topics = stopped
    own = cluster.directory / f"{PLACE}/store"
    copies = [next(cluster.directory.glob(f"{place}/store/replicas/*-{kinds.NAME}")) for place in (0, 2)]
    for directory in copies:
        (directory / "corqtt.redb").unlink()
    name, topic = next(iter(topics[PLACE].items()))
    flip(own / "corqtt.redb", (own / "corqtt.redb").read_bytes().index(f"700 {topic}".encode()))
    cluster.bring_back(0, 2)
    with pytest.raises(AssertionError, match="server started"):
        cluster.spawn(PLACE, start_seconds=20)
    with contextlib.closing(asking(cluster.nodes[0], V5, name)) as wire:
        assert is_unanswered(wire, 5)
    dumped = offline("dump", *store_flags("redb", own))
    assert (dumped.returncode, name in dumped.stdout) == (1, True)

    for place, directory in zip((0, 2), copies, strict=True):
        cluster.nodes[place].kill()
        # a node does not keep a copy that has no engine at all
        shutil.rmtree(directory, ignore_errors=True)
    (own / "DAMAGED-STORE/ACCEPT").touch()
    cluster.bring_back(*cluster.places)
    await_healing(cluster)
    assert len(take_queue(cluster.nodes[PLACE], name, topic)) > MESSAGES - 100


@pytest.mark.full
def test_the_operator_accepts_a_loss_on_the_only_node_of_a_cluster(tmp_path):
    with running(tmp_path, 1, store="redb", mqtt=LIMITS) as cluster:
        [(name, topic)] = store_queues(cluster.nodes[0], 1, MESSAGES).items()
        cluster.nodes[0].terminate()
        assert cluster.nodes[0].wait() == 0
        own = cluster.directory / "0/store"
        flip(own / "corqtt.redb", (own / "corqtt.redb").read_bytes().index(f"700 {topic}".encode()))
        with pytest.raises(AssertionError, match=r"is damaged and has no copy.*DAMAGED-STORE/ACCEPT"):
            cluster.spawn(0, start_seconds=20)
        (own / "DAMAGED-STORE/ACCEPT").touch()
        cluster.bring_back(0)
        assert take_queue(cluster.nodes[0], name, topic) == list(range(MESSAGES))
