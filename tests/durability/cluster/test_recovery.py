# SPDX-License-Identifier: Apache-2.0
"""`corqtt cluster recover`: a node goes on without a majority that is lost."""

import shutil
import subprocess

import pytest

from harness import DEADLINE, V5, Deadline
from harness.broker import binary
from harness.cluster import Cluster, get
from harness.wire import opened, persistent, will_of


@pytest.fixture
def pair(tmp_path):
    cluster = Cluster(2, directory=tmp_path)
    try:
        cluster.await_votes()
        for place, node in enumerate(cluster.nodes):
            shutil.copy(node.conf, tmp_path / f"{place}.yml")
        yield cluster
    finally:
        cluster.kill()


def recover(cluster, *flags):
    """On the node that has not founded the cluster: exit status, and all that it says."""
    command = [binary(), "cluster", "recover", "--conf=1.yml", *flags]
    done = subprocess.run(command, cwd=cluster.directory, capture_output=True, text=True, timeout=DEADLINE)
    return done.returncode, done.stdout + done.stderr


def names(node):
    return sorted(each["name"] for each in get(node, "/cluster/ms")[1])


def test_a_recovered_node_goes_on_alone_and_others_join_it_anew(pair):
    first, second = pair.nodes
    lost, _ = opened(first, V5, "lost", will=will_of(V5, "wills"), **persistent(V5))
    lost.subscribe("lost", 1)
    kept, _ = opened(second, V5, "kept", **persistent(V5))
    kept.subscribe("kept", 1)
    assert lost.publish("kept", b"before", qos=1).reason == 0
    deadline = Deadline("the will is known")
    while second.metric("corqtt_table_rows", table="wills") < 1:
        deadline.pause()
    status, said = recover(pair, "--confirm")
    assert status == 1 and "stop the node first" in said
    pair.kill()

    raft = pair.directory / "1/raft"
    before = (raft / "node").read_text()
    status, said = recover(pair)
    assert status == 1 and "--confirm" in said
    assert "member node1: 1 sessions, 1 routes, 1 wills" in said
    assert (raft / "node").read_text() == before
    assert recover(pair, "--confirm")[0] == 0
    assert (raft / f"before-{before.split()[2]}/node").read_text() == before

    second = pair.nodes[1] = pair.spawn(1)
    assert names(second) == ["node2"]
    kept, _ = opened(second, V5, "kept", **persistent(V5))
    assert kept.expect_message().payload == b"before"
    assert not opened(second, V5, "lost", **persistent(V5))[1].resumed

    # it never gets as far as to listen, which the harness would wait for
    command = [binary(), "--conf=0.yml", "--storage-way=memory"]
    with subprocess.Popen(command, cwd=pair.directory) as old:
        try:
            second.await_line("node1", "another cluster", "remove its raft directory")
        finally:
            old.kill()
    assert names(second) == ["node2"]
    shutil.rmtree(pair.directory / "0/raft")
    first = pair.nodes[0] = pair.spawn(0, env={"CORQTT_RAFT_BOOTSTRAP": "false"})
    opened(first)[0].publish("kept", b"after", qos=1)
    assert kept.expect_message().payload == b"after"


def test_a_recovery_that_was_cut_short_is_done_again_or_finished(pair):
    pair.kill()
    raft = pair.directory / "1/raft"
    (raft / "recovering").mkdir()
    (raft / "recovering/log.redb").write_text("half of a log")
    assert recover(pair, "--confirm")[0] == 0
    (raft / "recovered").mkdir()
    for name in ("node", "log.redb"):
        shutil.copy(raft / name, raft / "recovered")
        (raft / name).write_text("half of a copy")
    pair.nodes[1] = pair.spawn(1)
    assert names(pair.nodes[1]) == ["node2"]
    assert not (raft / "recovered").exists()
