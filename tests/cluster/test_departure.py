# SPDX-License-Identifier: Apache-2.0
"""What clients are told by a node that does not serve them any more."""

import pytest

from harness import V5, Deadline
from harness.cluster import Cluster, get
from harness.wire import DISCONNECT, opened, persistent, properties

ONE, TWO, THREE = (f"{name}.example.org:1883" for name in ("one", "two", "three"))


@pytest.fixture
def start(tmp_path):
    """Starts a node for each reference (None: it has none); `leave` is that of the last one."""
    cluster = Cluster(0, directory=tmp_path, places=3)

    def start(*references, leave="drain"):
        for place, reference in enumerate(references):
            env = {"CORQTT_SERVER_REFERENCE": reference} if reference else {}
            if place == len(references) - 1:
                env["CORQTT_LEAVE"] = leave
            cluster.nodes.append(cluster.spawn(place, env=env))
        cluster.await_votes()
        deadline = Deadline("all nodes are linked")
        for node in cluster.nodes:
            while sum(each["linked"] for each in get(node, "/cluster/ms")[1]) < len(references) - 1:
                deadline.left()
        return cluster.nodes

    yield start
    cluster.kill()


def told(client, kind=DISCONNECT):
    found = client.expect(kind)
    client.close()
    return found.reason, found.properties.get("server_reference")


def test_at_sigterm_clean_sessions_are_spread_over_the_other_nodes(start):
    *_, last = start(ONE, TWO, THREE)
    clean = [opened(last)[0] for _ in range(12)]
    kept, _ = opened(last, **persistent(V5))
    last.terminate()
    assert {told(client) for client in clean} == {(0x9C, ONE), (0x9C, TWO)}
    assert told(kept) == (0x8B, None)
    assert last.wait() == 0


@pytest.mark.parametrize("leave, reason", [("drain", 0x8B), ("leave", 0x9D)])
def test_a_node_does_not_name_itself(start, leave, reason):
    _, last = start(None, TWO, leave=leave)
    client, _ = opened(last)
    last.terminate()
    assert told(client) == (reason, None)


def test_a_node_that_leaves_tells_everybody_as_much_as_fits(start):
    _, last = start(ONE, TWO, leave="leave")
    # fixed header, reason, length of the properties; identifier and length of the reference
    size = 4 + 3 + len(ONE)
    fits, _ = opened(last, block=properties(maximum_packet_size=size))
    small, _ = opened(last, block=properties(maximum_packet_size=size - 1))
    kept, _ = opened(last, **persistent(V5))
    last.terminate()
    assert fits.expect(DISCONNECT).properties == {"server_reference": ONE}
    assert told(small) == (0x9D, None)
    assert told(kept) == (0x9D, ONE)
