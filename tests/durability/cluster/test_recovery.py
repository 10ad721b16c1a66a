# SPDX-License-Identifier: Apache-2.0
"""`corqtt cluster recover`: a node goes on without a majority that is lost."""

import contextlib
import re
import shutil
import signal
import subprocess

import pytest

from harness import DEADLINE, V5, Deadline, unique
from harness.backup import corqtt, url
from harness.broker import binary
from harness.cluster import Cluster, get
from harness.ctl import Ctl
from harness.faults.damage import zero
from harness.faults.disks import STORES, needs_root, run, tmpfs
from harness.outputs.fixtures import new_output, new_site, stack
from harness.outputs.letters import Picky
from harness.ports import free_ports
from harness.recovered import Survivor, files_with
from harness.servers.redis import Redis, store_flags
from harness.sessions import HASTY, admitted, await_adoption, await_held, leave, resumed, sleeper
from harness.traffic.backups import WINDOW, Traffic, backlog, check_numbers, number_of, queued, send_window
from harness.traffic.delayed import DAY, listed, schedule, seconds_of
from harness.waiting import await_fact
from harness.wire import opened, persistent, will_of

__all__ = ["new_output", "new_site", "stack"]

# no node is adopted during a test
PATIENT = {"dead-node-timeout": "10m"}
TOPIC = "load/0/2"


@pytest.fixture
def pair(tmp_path):
    cluster = Cluster(2, directory=tmp_path)
    try:
        cluster.await_votes()
        shutil.copy(cluster.nodes[0].conf, tmp_path / "0.yml")
        yield cluster
    finally:
        cluster.kill()


def names(node):
    return sorted(each["name"] for each in get(node, "/cluster/ms")[1])


def send(node, window=0):
    """The next `WINDOW` numbered messages with QoS 2."""
    publisher, _ = admitted(node, V5, unique("p"))
    send_window(publisher, TOPIC, 2, window * WINDOW)
    leave(publisher)


def numbers(node, name):
    return [number_of(message) for message in queued(node, name)]


def windows(count):
    return list(range(count * WINDOW))


def lose_with_a_session_on_each(cluster):
    """Each session has one window of messages. Returns the first node, and the names of the sessions."""
    survivor, sessions = Survivor(cluster), [sleeper(node, TOPIC) for node in cluster.nodes]
    send(cluster.nodes[1])
    survivor.await_copies(1, 2)
    cluster.kill()
    return survivor, sessions


def join_anew(cluster, place):
    shutil.rmtree(cluster.directory / f"{place}/raft")
    cluster.nodes[place] = cluster.spawn(place, env={"CORQTT_RAFT_BOOTSTRAP": "false"})
    cluster.await_ready(place)
    return cluster.nodes[place]


@pytest.mark.full
def test_a_survivor_names_the_lost_majority_until_it_is_recovered(pair):
    survivor, ctl = Survivor(pair), Ctl(pair.directory, url(pair.nodes[0]))
    pair.nodes[1].kill()
    await_fact(lambda: "knows of no leader" in str(get(pair.nodes[0], "/readyz")), "the node has lost its majority")
    refusal = ctl.run("remove", "node2", "--yes", status=1).stderr
    assert "voters have to be up" in refusal and "--wait" not in refusal
    assert ctl.json("why", "device", status=7)["findings"][0]["cause"] == "no-majority"
    pair.kill()
    survivor.recover("--confirm")
    [port], answers = free_ports(1), []
    node = pair.nodes[0] = pair.spawn(0, http=f"127.0.0.1:{port}", start_seconds=None)
    node.http, deadline = ("127.0.0.1", port), Deadline("the recovered node is ready")
    while not answers or answers[-1][0] != 200:
        deadline.left()
        with contextlib.suppress(ConnectionError):
            answers.append(get(node, "/readyz"))
    assert [answer for answer in answers if "have to be up" in str(answer)] == []


def test_a_recovered_node_goes_on_alone_and_others_join_it_anew(pair):
    (first, second), survivor = pair.nodes, Survivor(pair, 1)
    other, _ = opened(first, V5, "other", will=will_of(V5, "wills"), **persistent(V5))
    other.subscribe("other", 1)
    kept, _ = opened(second, V5, "kept", **persistent(V5))
    kept.subscribe("kept", 1)
    assert other.publish("kept", b"before", qos=1).reason == 0
    copied = sleeper(first, TOPIC)
    send(second)
    deadline = Deadline("the will is known")
    while second.metric("corqtt_table_rows", table="wills") < 1:
        deadline.pause()
    assert "stop the node first" in survivor.recover("--confirm", status=1)
    pair.kill()

    raft = pair.directory / "1/raft"
    before = (raft / "node").read_text()
    assert "own --storage-way and --storage-path" in survivor.recover("--confirm", "--storage-way=memory", status=1)
    said = survivor.recover(status=1)
    assert "--confirm" in said and "1 wills of the clients of node1" in said
    # no commit of a group of two lacks either copy
    assert "kept: its copy of the store of node1 (2 sessions)" in said and "may be missing" not in said
    assert (raft / "node").read_text() == before
    assert "recovered 4 sessions, 11 queued messages" in survivor.recover("--confirm")
    assert (raft / f"before-{before.split()[2]}/node").read_text() == before

    second = survivor.start()
    assert names(second) == ["node2"]
    kept, _ = opened(second, V5, "kept", **persistent(V5))
    assert kept.expect_message().payload == b"before"
    assert numbers(second, copied) == windows(1)

    # it never gets as far as to listen, which the harness would wait for
    command = [binary(), "--conf=0.yml", "--storage-way=memory"]
    with subprocess.Popen(command, cwd=pair.directory) as old:
        try:
            second.await_line("node1", "another cluster", "remove its raft directory")
        finally:
            old.kill()
    assert names(second) == ["node2"]
    first = join_anew(pair, 0)
    opened(first)[0].publish("kept", b"after", qos=1)
    assert kept.expect_message().payload == b"after"
    first.await_line("a recovery has taken over this node's sessions")


@pytest.mark.full
@pytest.mark.parametrize("then", ["start", "recover"])
@pytest.mark.parametrize("moved", ["nothing", "the old engine"])
def test_a_recovery_that_was_cut_short_is_done_again_or_finished(pair, moved, then):
    survivor, name = Survivor(pair, 1), sleeper(pair.nodes[0], TOPIC)
    send(pair.nodes[0])
    pair.kill()
    raft, store = pair.directory / "1/raft", survivor.store
    for draft in (raft / "recovering/log.redb", store / "RECOVERY/NEW/corqtt.redb"):
        draft.parent.mkdir(parents=True)
        draft.write_text("half of a file")
    survivor.recover("--confirm")

    # back to just after the rename that decides
    (raft / "recovered").mkdir()
    for file in ("node", "log.redb"):
        shutil.copy(raft / file, raft / "recovered")
        (raft / file).write_text("half of a copy")
    (former,) = store.glob("before-*")
    (prepared := store / "RECOVERY" / former.name.removeprefix("before-")).mkdir(parents=True)
    shutil.move(store / "corqtt.redb", prepared)
    if moved == "nothing":
        shutil.copytree(former, store, dirs_exist_ok=True)
        shutil.rmtree(former)

    if then == "recover":
        survivor.recover("--confirm")
    node = survivor.start()
    assert (names(node), numbers(node, name)) == (["node2"], windows(1))
    assert not (raft / "recovered").exists() and not (store / "RECOVERY").exists()


@pytest.mark.full
@pytest.mark.parametrize("store", STORES)
def test_all_that_was_acknowledged_comes_once_although_sessions_were_moving(own_cluster, store):
    cluster = own_cluster(store=store)
    survivor, traffic = Survivor(cluster), Traffic(cluster.nodes)
    # the clients fail with their nodes
    with contextlib.suppress(AssertionError, OSError), traffic.running():
        acknowledged = traffic.publish()
        survivor.await_copies(1, 2)
        for node in cluster.nodes:
            node.process.send_signal(signal.SIGSTOP)
        cluster.kill()
    assert not any(node.is_running for node in cluster.nodes)
    said = survivor.recover("--confirm")
    assert "may be missing: the last commits of node2 and node3" in said and "repaired" not in said
    assert re.search(r"the copy of the store of node3 ends at \d{4}-", said)
    corqtt("store", "check", *store_flags(store, survivor.store))
    traffic.check([survivor.start()], acknowledged)


@pytest.mark.full
def test_outputs_dead_letters_backlogs_and_delayed_messages_are_recovered(new_site, new_output, stack):
    site = new_site(3, new_output("webhook"), new_output("group"), picky := stack.enter_context(Picky()))
    site.publish_everywhere(20)
    picky.set_aside(site, site.places)
    for place in site.places:
        schedule(site.client(place), [(DAY, f"later/{place}", b"")], qos=2)
    due = {row["topic"]: seconds_of(row) for row in listed(site)}
    Survivor(site.cluster).outlive_the_others()
    assert len(rows := listed(site)) == 3
    assert {row["topic"]: seconds_of(row) for row in rows} == pytest.approx(due, rel=0, abs=2)
    for output in site.outputs:
        output.open(site)
        output.verify(site)


@pytest.mark.full
def test_outboxes_are_delivered_and_an_ended_session_stays_ended(own_cluster):
    cluster = own_cluster(store="fjall", cluster=dict(PATIENT))
    (first, second, third), survivor = cluster.nodes, Survivor(cluster)
    waiting, ended = sleeper(third, TOPIC), sleeper(third, TOPIC)
    send(third)
    survivor.await_copies(2)
    third.kill()
    for window, node in enumerate((first, second), 1):
        send(node, window)
        await_held(node, ["node3"], WINDOW)
    leave(admitted(first, V5, ended, clean=True, block=None)[0])
    cluster.kill()
    survivor.recover("--confirm")
    node = survivor.start()
    assert sorted(numbers(node, waiting)) == windows(3)
    assert not admitted(node, V5, ended)[1].resumed


@pytest.mark.full
def test_an_adopted_session_comes_back_once(own_cluster):
    cluster = own_cluster(store="fjall", cluster=dict(HASTY))
    survivor, name = Survivor(cluster), sleeper(cluster.nodes[2], TOPIC)
    send(cluster.nodes[2])
    cluster.nodes[2].kill()
    await_adoption(cluster, 2)
    send(cluster.nodes[1], 1)
    cluster.kill()
    survivor.recover("--confirm")
    assert numbers(survivor.start(), name) == windows(2)


@pytest.mark.full
def test_a_moved_session_is_taken_from_its_holder_unless_that_copy_lacks_it(own_cluster, tmp_path):
    cluster = own_cluster(cluster=dict(PATIENT))
    (first, second, third), survivor = cluster.nodes, Survivor(cluster)
    to_survivor, to_lagging = sleeper(second, TOPIC), sleeper(second, TOPIC)
    send(second)
    # the copy that lags will say that this client is connected
    connected = resumed(second, V5, to_survivor)
    survivor.await_copies(1, 2)
    first.process.send_signal(signal.SIGSTOP)
    for place in (1, 2):
        shutil.copytree(survivor.copy_of(place), tmp_path / f"older{place}")
    first.process.send_signal(signal.SIGCONT)
    connected.close()
    resumed(first, V5, to_survivor).close()
    resumed(third, V5, to_lagging).close()
    send(first, 1)
    cluster.kill()
    for place in (1, 2):
        shutil.rmtree(copy := survivor.copy_of(place))
        shutil.move(tmp_path / f"older{place}", copy)
    survivor.recover("--confirm")
    node = survivor.start()
    assert (numbers(node, to_survivor), numbers(node, to_lagging)) == (windows(2), windows(1))


@pytest.mark.full
@pytest.mark.parametrize("store", STORES)
def test_damaged_stores_are_repaired_and_reported(own_cluster, store):
    cluster = own_cluster(store=store)
    survivor, sessions = Survivor(cluster), [sleeper(node, TOPIC) for node in cluster.nodes]
    send(cluster.nodes[1])
    survivor.await_copies(1, 2)
    engine = {"fjall": "fjall", "redb": "corqtt.redb"}[store]
    await_fact(lambda: files_with(survivor.copy_of(2) / engine, f"{WINDOW - 1} {TOPIC}"), "the copy has applied its log")
    cluster.kill()
    # as a scrub leaves it
    (survivor.store / "DAMAGED").write_text("a scrub has found damage")
    for file in files_with(survivor.copy_of(1) / engine, sessions[1]):
        for found in re.finditer(sessions[1].encode(), file.read_bytes()):
            zero(file, found.start())
    shutil.rmtree(survivor.copy_of(2) / "log")
    said = survivor.recover("--confirm")
    assert "the store of node1 was repaired: a scrub has found damage" in said
    assert re.search("the store of node3 was repaired: .*whole commits may be lost", said)
    node = survivor.start()
    # the log has what the second copy's engine has lost
    assert [numbers(node, name) for name in sessions[:2]] == [windows(1)] * 2
    assert admitted(node, V5, sessions[2])[1].resumed or store == "redb"


@pytest.mark.full
@needs_root
def test_a_copy_that_is_still_being_filled_is_given_up(tmp_path):
    cluster = Cluster(2, directory=tmp_path, at_once=True, places=3)
    (tmp_path / "2").mkdir()
    # a follower takes no snapshot while its disk has less than 64 MiB free
    with tmpfs(tmp_path, "60m") as disk, contextlib.ExitStack() as stack:
        stack.callback(cluster.kill)
        (tmp_path / "2/store").symlink_to(disk)
        cluster.await_votes()
        lost = sleeper(cluster.nodes[0], TOPIC)
        cluster.nodes.append(cluster.spawn(2))
        survivor, own = Survivor(cluster, 2), sleeper(cluster.nodes[2], TOPIC)
        send(cluster.nodes[0])
        await_fact(lambda: survivor.copy_of(0) and (survivor.copy_of(0) / "log").exists(), "a copy is begun")
        cluster.kill()
        assert "member node1: 2 sessions" in survivor.recover("--confirm")
        node = survivor.start()
        assert numbers(node, own) == windows(1) and not admitted(node, V5, lost)[1].resumed


@pytest.mark.full
@needs_root
@pytest.mark.parametrize("store", STORES)
def test_a_full_disk_and_kills_leave_the_command_repeatable(own_cluster, tmp_path, store):
    survivor, sessions = lose_with_a_session_on_each(own_cluster(store=store))
    with tmpfs(tmp_path, "400m") as disk:
        (survivor.store / "RESERVE").unlink()
        run("cp", "-a", f"{survivor.store}/.", disk)
        shutil.rmtree(survivor.store)
        survivor.store.symlink_to(disk)
        run("fallocate", f"--length={shutil.disk_usage(disk).free - 300_000}", disk / "filler")
        assert "nothing was changed" in survivor.recover("--confirm", status=1)
        assert not (disk / "RECOVERY").exists()
        (disk / "filler").unlink()
        for stage in ("RECOVERY/NEW/RESTORE/2", "RECOVERY/????????????????", "before-*"):
            with subprocess.Popen(survivor.command("--confirm")) as process:
                deadline = Deadline(stage, DEADLINE * 4)
                while not any(disk.glob(stage)) and process.poll() is None:
                    deadline.left()
                process.kill()
        survivor.recover("--confirm")
        node = survivor.start()
        assert [numbers(node, name) for name in sessions] == [windows(1)] * 3


@pytest.mark.full
def test_remaining_nodes_of_five_join_without_doubling_what_was_recovered(own_cluster):
    cluster = own_cluster(count=5, store="fjall", cluster=dict(PATIENT))
    survivors = [Survivor(cluster, place) for place in cluster.places]
    copies = {each: [place for place in cluster.places if place != each.place and each.copy_of(place)] for each in survivors}
    survivor = next(each for each, places in copies.items() if 0 < len(places) < 4)
    copied, uncopied = copies[survivor][0], min(set(cluster.places) - {survivor.place, *copies[survivor]})
    sessions = [sleeper(cluster.nodes[place], TOPIC) for place in (copied, uncopied)]
    member = sleeper(cluster.nodes[copied], f"$share/group/{TOPIC}")
    send(cluster.nodes[copied])
    publisher, _ = admitted(cluster.nodes[copied], V5, "publisher")
    publisher.publish("state", b"on", qos=1, retain=True)
    survivor.await_copies(copied)
    cluster.nodes[uncopied].kill()
    publisher.publish("state", b"", qos=1, retain=True)
    cluster.kill()

    said = survivor.recover("--confirm")
    assert f"member node{uncopied + 1}: 1 sessions" in said and f"its copy of the store of node{copied + 1}" in said
    node = survivor.start()
    joined = [join_anew(cluster, place) for place in (copied, uncopied)]
    joined[0].await_line("a recovery has taken over this node's sessions")
    assert [numbers(node, name) for name in sessions] == [windows(1)] * 2
    check_numbers(sorted(backlog(node, [member], {TOPIC: WINDOW}), key=number_of), {TOPIC: WINDOW})
    await_fact(lambda: joined[1].metric("corqtt_table_rows", table="retained") == 0, "the deleted message stays deleted")


@pytest.mark.full
@pytest.mark.parametrize("store", ["fjall", "redis"])
def test_without_copies_the_store_stays_as_it_is(own_cluster, store):
    with contextlib.closing(Redis()) if store == "redis" else contextlib.nullcontext() as redis:
        cluster = own_cluster(store=store, redis=redis, cluster={"replicas": 1})
        survivor, (own, lost, _) = Survivor(cluster), [sleeper(node, TOPIC) for node in cluster.nodes]
        send(cluster.nodes[0])
        cluster.kill()
        said = survivor.recover("--confirm")
        assert "member node2: 1 sessions, 1 routes, 0 wills" in said and "copy" not in said
        node = survivor.start()
        assert numbers(node, own) == windows(1) and not admitted(node, V5, lost)[1].resumed
