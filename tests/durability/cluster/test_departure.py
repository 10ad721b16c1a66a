# SPDX-License-Identifier: Apache-2.0
"""What clients are told by a node that does not serve them any more."""

import time

import pytest

from harness import V5, V311, Deadline, unique
from harness.cluster import Cluster, get, order
from harness.sessions import admitted, asking, payloads_so_far
from harness.wire import CONNACK, DISCONNECT, Wire, connect, opened, persistent, properties, will_of

ONE, TWO, THREE = (f"{name}.example.org:1883" for name in ("one", "two", "three"))


@pytest.fixture
def start(tmp_path):
    """Starts a node for each reference (None: it has none); `leave` is that of the last one."""
    cluster = Cluster(0, directory=tmp_path, places=3)

    def start(*references, leave="drain", **settings):
        for place, reference in enumerate(references):
            env = {"CORQTT_SERVER_REFERENCE": reference} if reference else {}
            if place == len(references) - 1:
                env["CORQTT_LEAVE"] = leave
            cluster.nodes.append(cluster.spawn(place, env=env, **settings))
        cluster.await_votes()
        deadline = Deadline("all nodes are linked")
        for node in cluster.nodes:
            while sum(each["linked"] for each in get(node, "/cluster/ms")[1]) < len(references) - 1:
                deadline.pause()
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


def refusal(node, **settings):
    client = Wire(node, V5)
    client.send(connect(V5, "new", **settings))
    return told(client, CONNACK)


def test_a_drained_node_sends_clients_away_and_keeps_their_sessions(start):
    first, second, third = start(ONE, TWO, THREE)
    publisher, _ = opened(first)
    clean, _ = opened(third)
    old, _ = opened(third, V311)
    kept, _ = opened(third, V5, "kept", **persistent(V5))
    kept.subscribe("news", 1)
    # nobody is sent to a node that is drained itself
    assert order(second, "node2/drain")[0] == 200
    assert order(first, "node3/drain") == (200, {"node": "node3", "drained": True})
    assert told(clean) == told(kept) == refusal(third) == (0x9C, ONE)
    old.expect_closed()
    # MQTT 3 cannot name another server
    asking(third, V311, "new").expect_closed()
    assert refusal(third, block=properties(maximum_packet_size=16)) == (0x9C, None)
    status, answer = get(third, "/readyz")
    assert status == 503
    assert "drained" in answer["detail"]
    assert get(third, "/healthz")[0] == 200
    assert publisher.publish("news", b"meanwhile", qos=1).reason == 0

    assert order(first, "node2/undrain") == (200, {"node": "node2", "drained": False})
    deadline = Deadline("undrained nodes are named, and ready")
    while refusal(third) != (0x9C, TWO) or get(second, "/readyz")[0] != 200:
        deadline.pause()
    assert order(third, "node3/undrain")[0] == 200
    kept, _ = opened(third, V5, "kept", **persistent(V5))
    assert kept.expect_message().payload == b"meanwhile"


@pytest.mark.parametrize("cause", ("order", "sigterm"))
def test_the_will_of_a_client_that_is_sent_away_is_published_only_if_it_stays_away(start, cause):
    first, second, third = start(ONE, TWO, THREE, mqtt={"limits": {"drain-timeout": "6s"}})
    watcher, _ = admitted(first, V5, "watcher")
    watcher.subscribe("wills", 1)
    clients = [opened(third, V5, name, will=will_of(V5, "wills", name.encode()), will_qos=1)[0] for name in ("back", "away")]
    for client in clients:
        # behind this SUBACK every node has its will
        client.subscribe(unique("t/"))
    began = time.monotonic()
    if cause == "order":
        assert order(third, "node3/drain")[0] == 200
    else:
        third.terminate()
    for client in clients:
        told(client)
    back, _ = admitted(second, V5, "back", clean=True, block=None)
    assert watcher.expect_message().payload == b"away"
    assert time.monotonic() - began >= 6
    deadline = Deadline("no will is left")
    while first.metric("corqtt_table_rows", table="wills"):
        deadline.pause()
    assert payloads_so_far(watcher, back, "wills", 1) == []


def test_clients_of_a_drained_node_do_not_go_all_at_once(start):
    (node,) = start(ONE)
    clients = [opened(node)[0] for _ in range(500)]
    began = time.monotonic()
    assert order(node, "node1/drain")[0] == 200
    assert {told(client) for client in clients} == {(0x9C, None)}
    # a hundred at once, and as many at each tick of 100 ms
    assert time.monotonic() - began >= 0.29


def test_orders_that_cannot_be_carried_out_say_why(start):
    first, second = start(ONE, TWO)
    assert get(first, "/api/v1/node/node1/drain")[0] == 405
    for headers in ({"Origin": "https://example.org"}, {"Origin": "null"}, {"Host": "example.org"}):
        assert order(first, "node1/drain", headers=headers)[0] == 403
    opened(first)[0].expect_alive()
    deadline = Deadline("a node with a lease knows who is no member")
    while order(first, "node9/drain")[0] != 404:
        deadline.pause()
    second.kill()
    assert order(first, "node2/drain")[0] == 503
