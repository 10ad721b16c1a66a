# SPDX-License-Identifier: Apache-2.0
"""A node that has failed is adopted without `dead-node-timeout`, and one that has not keeps its sessions."""

import contextlib
import ctypes
import os
import shutil
from pathlib import Path

import pytest

from harness import V5, unique
from harness.cluster import get
from harness.faults.failover import ROLES, announce_crash, fail_over, hang, three_nodes
from harness.faults.nodes import PLACES, follower, stopped
from harness.servers.redis import store_flags
from harness.sessions import (
    ADOPTION_SECONDS,
    admitted,
    asking,
    await_adoption,
    is_logged,
    is_unanswered,
    payloads_so_far,
    resumed,
    sleeper,
    throughout,
)
from harness.wire import CONNACK, opened, will_of

FULL = pytest.mark.full
# no timeout can be the reason why a client is let in
PATIENT = {"dead-node-timeout": "300s", "holder-timeout": "300s"}


@pytest.mark.parametrize(
    ("fault", "role"),
    [
        ("killed", "follower"),
        ("hung disk", "follower"),
        *(pytest.param(*each, marks=FULL) for each in (("killed", "leader"), ("frozen", "follower"), ("frozen", "leader"))),
        pytest.param("hung disk", "leader", marks=FULL),
    ],
)
def test_the_subscribers_of_a_failed_node_resume_elsewhere_and_miss_nothing(tmp_path, fault, role):
    with three_nodes(tmp_path, cluster=dict(PATIENT)) as cluster:
        fail_over(cluster, ROLES[role](cluster), fault)


@FULL
def test_the_proof_of_a_crash_spares_the_wait_for_the_lease(tmp_path):
    """The lease outlasts the test's patience."""
    with three_nodes(tmp_path, cluster=PATIENT | {"lease": "40s"}) as cluster:
        fail_over(cluster, follower(cluster), "killed under the unit")


def test_a_crash_is_announced_only_for_a_node_that_has_ended_and_alone_causes_no_adoption(tmp_path):
    with three_nodes(tmp_path, cluster=dict(PATIENT)) as cluster:
        place = follower(cluster)
        conf = shutil.copy(cluster.nodes[place].conf, tmp_path / "node.yml")
        refused = announce_crash(conf)
        assert refused.returncode == 1
        assert "another process uses it" in refused.stderr
        name = sleeper(cluster.nodes[place], unique("t/"))
        assert not is_logged(cluster, "has crashed")
        cluster.nodes[place].kill()
        assert announce_crash(conf).returncode == 0
        for other in set(PLACES) - {place}:
            cluster.nodes[other].await_line("reports that it has crashed")
        cluster.bring_back(place)
        assert admitted(cluster.nodes[place], V5, name)[1].resumed
        assert not is_logged(cluster, "adopts the sessions")


@FULL
def test_the_clients_of_a_large_store_wait_for_the_restart_that_follows_a_crash(tmp_path):
    with three_nodes(tmp_path, cluster=dict(PATIENT)) as cluster:
        place = follower(cluster)
        node, name = cluster.nodes[place], unique("c")
        conf = shutil.copy(node.conf, tmp_path / "node.yml")
        with contextlib.closing(admitted(node, V5, name)[0]):
            node.kill()
        store = cluster.directory / str(place) / "store"
        with (ballast := store / "ballast").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, 1 << 30)
        assert announce_crash(conf, *store_flags(cluster.store, store)).returncode == 0
        ballast.unlink()
        with contextlib.closing(asking(cluster.nodes[place - 1], V5, name)) as waiting:
            assert is_unanswered(waiting, 4)
            cluster.nodes[place] = cluster.spawn(place, start_seconds=None)
            # a slow start: the node has its links, and has not asked for a lease
            cluster.nodes[place].await_lines(lambda lines: sum("link to a peer is up" in line for line in lines) == 2, "links")
            with stopped(cluster, place, 0):
                assert is_unanswered(waiting, 1)
            assert waiting.expect(CONNACK).resumed
        assert not is_logged(cluster, "adopts the sessions")


def test_a_single_broker_has_no_crash_to_announce(tmp_path):
    (conf := tmp_path / "single.yml").write_text("log: {level: info}\n")
    done = announce_crash(conf)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@FULL
def test_a_hung_node_says_so_and_gets_its_store_back_when_its_disk_works_again(tmp_path):
    with three_nodes(tmp_path, cluster=dict(PATIENT)) as cluster:
        place = follower(cluster)
        hung = cluster.nodes[place]
        fail_over(cluster, place, "hung disk")
        status, answer = get(hung, "/readyz")
        assert (status, "its disk hangs" in str(answer)) == (503, True)
        hung.await_line("this node's disk hangs")
        hang(cluster, place, False)
        hung.await_lines(lambda _: hung.starts == 2, "the node begins anew", ADOPTION_SECONDS)
        cluster.await_copies(place, ADOPTION_SECONDS)


@contextlib.contextmanager
def stuck(node, thread):
    """Stops one thread of a node, as a debugger does."""
    seize, interrupt, detach, of_any_thread = 0x4206, 0x4207, 17, 0x40000000
    names = Path(f"/proc/{node.process.pid}/task").glob("*/comm")
    [task] = (int(name.parent.name) for name in names if name.read_text() == f"{thread}\n")
    ptrace = ctypes.CDLL(None).ptrace
    if ptrace(seize, task, None, None):
        pytest.skip("needs ptrace")
    ptrace(interrupt, task, None, None)
    os.waitpid(task, of_any_thread)
    try:
        yield
    finally:
        ptrace(detach, task, None, None)


@FULL
def test_a_node_with_a_stuck_shard_is_adopted_and_returns_when_that_goes_on(tmp_path):
    with three_nodes(tmp_path, cluster=dict(PATIENT)) as cluster:
        place, topic = follower(cluster), unique("t/")
        node, other = cluster.nodes[place], cluster.nodes[place - 1]
        name = sleeper(node, topic)
        with stuck(node, "shard-0"):
            assert opened(other)[0].publish(topic, b"queued", qos=1).reason == 0
            node.await_line("this node's shards do not all answer")
            await_adoption(cluster, place)
            assert resumed(other, V5, name).expect_message().payload == b"queued"
        node.await_lines(lambda _: node.starts == 2, "the node begins anew", ADOPTION_SECONDS)
        cluster.await_copies(place, ADOPTION_SECONDS)


@FULL
def test_disks_that_hang_together_cost_no_node(tmp_path):
    with three_nodes(tmp_path) as cluster:
        clients = [admitted(node, V5, unique("c"))[0] for node in cluster.nodes]
        for place in PLACES:
            hang(cluster, place)
        for node in cluster.nodes:
            node.await_line("this node's disk hangs")
        for _ in throughout(5):
            assert not is_logged(cluster, "a node is dead")
        for place in PLACES:
            hang(cluster, place, False)
        for node in cluster.nodes:
            node.await_line("this node works again")
        for client in clients:
            assert client.publish(unique("t/"), qos=1, retain=True).reason < 0x80
        assert not is_logged(cluster, "a node is dead")


@FULL
@pytest.mark.parametrize("pauses", [4, pytest.param(50, marks=pytest.mark.timeout(600))])
def test_pauses_under_load_cause_no_adoption_and_no_will(tmp_path, pauses):
    with three_nodes(tmp_path) as cluster, contextlib.ExitStack() as stack:
        topic, wills = unique("t/"), unique("wills/")
        clients = [admitted(node, V5, unique("c"), will=will_of(V5, wills, b"will"))[0] for node in cluster.nodes]
        publishers = [opened(node, keep_alive=0)[0] for node in cluster.nodes]
        for wire in (*clients, *publishers):
            stack.callback(wire.close)
        for client in clients:
            client.subscribe(topic, 1)
            client.subscribe(wills, 1)
        for pause in range(pauses):
            place, sent = pause % 3, []
            publisher = publishers[place - 1]
            with stopped(cluster, place, 4):
                for number, _ in enumerate(throughout(4)):
                    sent += [b"%d-%d" % (number, part) for part in range(10)]
                    assert all(publisher.publish(topic, payload, qos=1).reason == 0 for payload in sent[-10:])
            for client in clients:
                assert [client.expect_message().payload for _ in sent] == sent
            assert payloads_so_far(clients[0], publisher, topic, 1) == []
            for client in clients[1:]:
                assert client.expect_message().payload.startswith(b"end")
            assert not is_logged(cluster, "a node is dead")


@FULL
def test_one_roaming_client_of_many_waits_out_a_pause(tmp_path):
    with three_nodes(tmp_path, cluster=dict(PATIENT)) as cluster, contextlib.ExitStack() as stack:
        place, names = follower(cluster), [unique("c") for _ in range(11)]
        for name in names:
            stack.callback(admitted(cluster.nodes[place], V5, name)[0].close)
        with stopped(cluster, place, 0):
            wire = stack.enter_context(contextlib.closing(asking(cluster.nodes[place - 1], V5, names[0])))
            assert is_unanswered(wire, 4)
        assert wire.expect(CONNACK).resumed
        assert not is_logged(cluster, "a node is dead")
