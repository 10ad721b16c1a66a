# SPDX-License-Identifier: Apache-2.0
"""What the log says about the cluster, at its default level."""

import contextlib
import re
import socket
import types

import pytest

from harness.cluster import get
from harness.command_line import ANY_PORTS, running, until
from harness.ports import free_ports
from harness.transport import LOOPBACK


def node(folder, name, *arguments):
    gossip, peer = free_ports(2)
    return gossip, running(folder, f"--node-name={name}", f"--gossip-port={gossip}", f"--peer-port={peer}", *ANY_PORTS, *arguments)


def test_the_life_of_a_cluster_in_one_folder(tmp_path):
    with contextlib.ExitStack() as stack:
        seed, starting = node(tmp_path, "c01", "--raft-bootstrap=force")
        first = stack.enter_context(starting)
        first.await_line("WARN", "cluster founded", "--members")
        first.await_line("server started")
        members = f"--members={LOOPBACK}:{seed}"

        second = stack.enter_context(node(tmp_path, "c02", members)[1])
        second.await_line("server started")
        assert "a new store begins" not in second.log

        (tmp_path / "other").mkdir()
        twin = stack.enter_context(node(tmp_path / "other", "c02", members)[1])
        assert twin.wait() == 1
        assert "is named c02" in twin.log
        assert "SIGTERM" not in twin.log

        first.await_line("link to a peer is up", "node=c02")
        second.process.terminate()
        first.await_line("INFO", "peer has stopped", "node=c02")
        assert "Unreachable node" not in first.log


@pytest.mark.full
def test_a_removed_node_logs_why_it_stops(tmp_path):
    with contextlib.ExitStack() as stack:
        seed, starting = node(tmp_path, "c01", "--raft-bootstrap=force")
        first = stack.enter_context(starting)
        members = f"--members={LOOPBACK}:{seed}"
        # one after the other, so that the first two are a majority whenever the third dies
        for name in ("c02", "c03"):
            last = stack.enter_context(node(tmp_path, name, members)[1])
            last.await_line("server started")
            first.await_line("raft joined", name)
        last.process.kill()
        first.await_line("is dead", "c03")
        asked = types.SimpleNamespace(http=(LOOPBACK, int(re.search(r":(\d+) id=http", first.log)[1])))
        # the leader logs a death before it is committed
        until(lambda: any(member["state"] == "dead" for member in get(asked, "/cluster/ms")[1]), "the death is committed")
        status, answer = get(asked, "/api/v1/node/c03?force=true", method="DELETE")
        assert status == 200, answer
        removed = stack.enter_context(node(tmp_path, "c03", members)[1])
        removed.await_line("server draining", "removed")
        assert "SIGTERM" not in removed.log


@pytest.mark.parametrize(("flag", "kind"), [("--gossip-port", socket.SOCK_STREAM), ("--peer-port", socket.SOCK_DGRAM)])
def test_a_cluster_port_in_use_names_its_flag(tmp_path, flag, kind):
    with socket.socket(type=kind) as taken:
        taken.bind((LOOPBACK, *free_ports(1)))
        if kind == socket.SOCK_STREAM:
            taken.listen()
        with node(tmp_path, "c01", "--raft-bootstrap", f"{flag}={taken.getsockname()[1]}")[1] as broker:
            assert broker.wait() == 1
            broker.await_line("ERROR", flag)
