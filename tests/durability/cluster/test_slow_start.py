# SPDX-License-Identifier: Apache-2.0
"""The peers wait for a node whose start makes progress, and adopt the sessions of one that hangs."""

import contextlib
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, Deadline, unique
from harness.broker import SpawnedBroker
from harness.http import Api
from harness.sessions import HASTY, admitted, await_adoption, is_logged, resumed, sleeper

# three times dead-node-timeout
SLOW_SECONDS = 9


@contextlib.contextmanager
def held_start(cluster, place):
    """Starts the node with a pipe in place of a file whose content does not matter. Yields the pipe, which the start reads."""
    path = cluster.directory / f"{place}/raft/node.json"
    path.unlink()
    os.mkfifo(path)
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(cluster.bring_back, place)
        with path.open("wb", buffering=0) as pipe:
            path.unlink()
            yield pipe
        starting.result()


def queue_a_message(cluster):
    """For a session of the last node, whose name it returns."""
    members, deadline = cluster.directory / "2/raft/members", Deadline("the node knows where to send its notices")
    while not members.exists() or members.read_text().count("links/") < 2:
        deadline.pause()
    name = sleeper(cluster.nodes[2], topic := unique("t/"))
    assert admitted(cluster.nodes[0], V5, unique("c"))[0].publish(topic, b"queued", qos=1).reason == 0
    return name


@pytest.mark.parametrize(
    "end", [SpawnedBroker.kill, pytest.param(SpawnedBroker.stop, marks=pytest.mark.full)], ids=["killed", "stopped"]
)
def test_a_slow_start_keeps_its_sessions(own_cluster, end):
    cluster = own_cluster(store="fjall", cluster=dict(HASTY))
    name = queue_a_message(cluster)
    end(cluster.nodes[2])
    with held_start(cluster, 2) as pipe:
        until = time.monotonic() + SLOW_SECONDS
        while time.monotonic() < until:
            pipe.write(b" ")
        members = Api(cluster.nodes[0]).get("/api/v1/cluster/nodes")
        assert [member["name"] for member in members if member["starting"]] == ["node3"]
    assert is_logged(cluster, "a node is starting")
    assert resumed(cluster.nodes[2], V5, name).expect_message().payload == b"queued"
    assert not is_logged(cluster, "adopts the sessions")
    assert sum("store is restored" in line for line in list(cluster.nodes[2].lines)) == 1


def test_a_node_that_crashes_late_in_each_start_is_adopted(own_cluster, tmp_path):
    cluster = own_cluster(store="fjall", cluster=dict(HASTY))
    name, node = queue_a_message(cluster), cluster.nodes[2]
    # the harness removes the settings with the process
    (conf := tmp_path / "node3.yml").write_text(node.conf.read_text())
    command = [conf if word == str(node.conf) else word for word in node.process.args]
    node.kill()

    @contextlib.contextmanager
    def start_until(text, meanwhile=lambda: None):
        with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                meanwhile()
                yield next(line for line in process.stdout if text in line or "server started" in line)
            finally:
                process.kill()

    # A start that ended before its kill would reset the count. The node reads this file twice right after the awaited line,
    # and the pipe serves one reader, so the start goes no further. A slow start reads it before that too, for its notices.
    members = cluster.directory / "2/raft/members"
    addresses = members.read_text()
    members.unlink()
    os.mkfifo(members)
    for _ in range(3):
        with start_until("cluster node created", lambda: members.write_text(addresses)) as line:
            assert "server started" not in line
    members.unlink()
    members.write_text(addresses)
    with start_until("it pauses") as line:
        assert "starts=3" in line
        assert resumed(cluster.nodes[0], V5, name).expect_message().payload == b"queued"
    cluster.bring_back(2)
    assert not is_logged(cluster, "it pauses")


def test_a_start_that_hangs_is_adopted(own_cluster):
    cluster = own_cluster(store="fjall", cluster=dict(HASTY))
    name = queue_a_message(cluster)
    cluster.nodes[2].kill()
    with held_start(cluster, 2):
        await_adoption(cluster, 2)
        assert resumed(cluster.nodes[0], V5, name).expect_message().payload == b"queued"
