# SPDX-License-Identifier: Apache-2.0
"""Steps that tests of a broken link share. Their clusters run in network namespaces."""

from harness import V5, Deadline, unique
from harness.namespaces import run
from harness.sessions import admitted, leave, payloads_so_far, resumed, sleeper

RECOVERY_SECONDS = 60


def drop_port(cluster, place, port, others=None):
    """What a node and the others, by default all, send to each other's `port` is lost."""
    network = cluster.network
    for other in others or set(cluster.places) - {place}:
        for sender, receiver in ((place, other), (other, place)):
            packets = f"ip saddr {network.host(sender)} th dport {cluster.ports[receiver][port]}"
            run(*network.prefix(receiver), "nft", f"add rule inet cut in {packets} drop")


def relayed(cluster, places=None):
    """The links of these nodes, or of all, that go through a third node: (place, place of the peer)."""
    found = set()
    for place in cluster.places if places is None else places:
        with cluster.inside(place):
            page = cluster.nodes[place].metrics_page()
        found |= {(place, peer) for peer in cluster.places if f'corqtt_link_relayed{{peer="node{peer + 1}"}} 1' in page}
    return found


def await_relayed(cluster, *pairs, places=None):
    """Returns once the links between these pairs of nodes are relayed, and no others."""
    expected = {link for one, other in pairs for link in ((one, other), (other, one))}
    deadline = Deadline(f"the relayed links are {sorted(expected)}", RECOVERY_SECONDS)
    while relayed(cluster, places) != expected:
        deadline.pause()


def client_at(cluster, place, name=None):
    with cluster.inside(place):
        return admitted(cluster.nodes[place], V5, name or unique("c"))[0]


def assert_session_moves(cluster, one, other):
    """A session goes from one node to the other and back, each time with a message from the node that it leaves for."""
    topic = unique("t/")
    with cluster.inside(one):
        name = sleeper(cluster.nodes[one], topic)
    for place in (other, one):
        publisher = client_at(cluster, place)
        assert publisher.publish(topic, b"queued", qos=1).reason == 0
        with cluster.inside(place):
            client = resumed(cluster.nodes[place], V5, name)
        assert payloads_so_far(client, publisher, topic, 1) == [b"queued"]
        leave(client)
