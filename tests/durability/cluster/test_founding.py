# SPDX-License-Identifier: Apache-2.0
"""When a node with hand-written settings, `raft-bootstrap` and an empty disk founds a cluster."""

import contextlib
import shutil

import pytest

from harness.command_line import ANY_PORTS, running, until
from harness.ports import free_ports
from harness.transport import LOOPBACK

FOUNDED = "cluster founded"


@pytest.fixture
def ports():
    """The ports of gossip and of links, for each of three nodes."""
    found = free_ports(6)
    return list(zip(found[:3], found[3:], strict=True))


@pytest.fixture
def start(tmp_path, ports):
    """Starts a node with these nodes as its seeds. The first node is the founder."""
    with contextlib.ExitStack() as stack:

        def start(place, seeds, *more):
            flags = [f"--node-name=c{place}", f"--gossip-port={ports[place][0]}", f"--peer-port={ports[place][1]}"]
            flags += [f"--raft-bootstrap={place == 0}", *ANY_PORTS, *more]
            if seeds:
                flags.append("--members=" + ",".join(f"{LOOPBACK}:{ports[seed][0]}" for seed in seeds))
            return stack.enter_context(running(tmp_path, *flags))

        yield start


@pytest.mark.parametrize("seeds", [(1, 2), (0, 1, 2)], ids=["the-others", "all"])
def test_a_founder_waits_while_its_seeds_are_silent(start, seeds):
    start(0, seeds).await_line("waiting for a majority of the seeds", "answered=1", "needed=2")


@pytest.mark.full
def test_two_of_three_nodes_found_a_cluster(start):
    founder = start(0, (1, 2))
    founder.await_line("waiting for a majority of the seeds")
    start(1, (0, 2)).await_line("server started")
    founder.await_line(FOUNDED)


@pytest.mark.full
def test_a_founder_does_not_wait_for_another_address_of_itself(start, tmp_path):
    (tmp_path / "secret").write_text("a" * 32)
    start(0, (0,), "--bind-ip=0.0.0.0", "--advertise-ip=127.0.0.2", "--cluster-secret-file=secret").await_line(FOUNDED)


@pytest.mark.full
def test_a_founder_without_seeds_that_is_back_at_once_with_an_empty_disk_founds_no_second_cluster(start, tmp_path):
    founder, *others = start(0, ()), start(1, (0,)), start(2, (0,))
    for node in (founder, *others):
        node.await_line("this node's store is replicated from now on")
    founder.process.kill()
    founder.wait()
    shutil.rmtree(tmp_path / "data/c0")
    empty = start(0, ())
    # whether it learns so soon that its name is taken depends on gossip's next full exchange
    outcomes = (FOUNDED, "this node waits for its cluster", "another member is named c0")
    until(lambda: any(outcome in empty.log for outcome in outcomes), "the empty node has decided")
    assert FOUNDED not in empty.log
