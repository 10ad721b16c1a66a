# SPDX-License-Identifier: Apache-2.0
"""Client ids that are connected to, or kept by, several nodes of a cluster."""

import select

from harness import V5, Deadline, unique
from harness.sessions import TAKEN_OVER, admitted, leave
from harness.wire import CONNACK, DISCONNECT, SUBACK, Wire, connect, opened, persistent, properties, subscribe


def after_its_end(node, name):
    """A persistent client whose session is over: it finds none."""
    wire, connack = admitted(node, V5, name)
    assert not connack.resumed
    return wire


def test_a_clean_client_that_comes_to_another_node_leaves_the_first(cluster):
    name = unique("c")
    both = [opened(node, V5, name)[0] for node in cluster.nodes[:2]]
    # a clean client is let in before the others know of it: of two at once that one stays of which the cluster hears last
    told, _, _ = select.select([wire.socket for wire in both], [], [], Deadline("one of them is closed").left())
    both.sort(key=lambda wire: wire.socket not in told)
    first, second = both
    assert first.expect(DISCONNECT).reason == TAKEN_OVER
    # the cluster knows of it when it says this
    second.subscribe(unique("t/"))
    third, _ = opened(cluster.nodes[2], V5, name)
    assert second.expect(DISCONNECT).reason == TAKEN_OVER
    third.expect_alive()


def test_a_clean_start_elsewhere_ends_the_session(cluster):
    name, topic = unique("c"), unique("t/")
    client, _ = opened(cluster.nodes[0], V5, name, **persistent(V5))
    client.subscribe(topic, 1)
    other, connack = opened(cluster.nodes[1], V5, name, **{**persistent(V5), "clean": True})
    assert not connack.resumed
    assert client.expect(DISCONNECT).reason == TAKEN_OVER
    other.expect_alive()
    # what comes back to the first node is the new session, without the subscription of the old one
    back, connack = admitted(cluster.nodes[0], V5, name)
    assert connack.resumed
    back.subscribe(f"{topic}/end", 1)
    publisher, _ = opened(cluster.nodes[0])
    for each in (topic, f"{topic}/end"):
        publisher.publish(each, qos=1)
    assert back.expect_message().topic == f"{topic}/end"


def test_a_session_that_has_ended_is_nobodys(cluster):
    name = unique("c")
    client, _ = opened(cluster.nodes[0], V5, name, **persistent(V5))
    leave(client, 0, properties(session_expiry=0))
    after_its_end(cluster.nodes[2], name).expect_alive()


def test_what_comes_behind_connect_is_not_forgotten(cluster):
    """CONNECT and more in one segment: nothing else would make the broker look at it."""
    name, topic = unique("c"), unique("t/")
    for node, settings in ((cluster.nodes[0], {}), (cluster.nodes[1], persistent(V5))):
        wire = Wire(node, V5)
        wire.send(connect(V5, name + str(len(settings)), **settings), subscribe(V5, 1, (topic, 1)))
        assert wire.expect(CONNACK).reason == 0
        assert wire.expect(SUBACK).codes == [1]


def test_a_session_goes_on_for_one_more_connection(cluster):
    """Clean Start 0 without an expiry interval: what waited is delivered, and then the session is over."""
    name, topic = unique("c"), unique("t/")
    client, _ = opened(cluster.nodes[1], V5, name, **persistent(V5))
    client.subscribe(topic, 1)
    client.close()
    publisher, _ = opened(cluster.nodes[1], V5, None)
    publisher.publish(topic, b"waits", qos=1)
    again, connack = opened(cluster.nodes[1], V5, name, clean=False)
    assert connack.resumed
    assert again.expect_message().payload == b"waits"
    again.expect_alive()
    leave(again)
    after_its_end(cluster.nodes[2], name)


def test_a_session_comes_back_to_a_node_that_lost_it_before(cluster):
    """What ended it once does not end it again, with the node's next start neither."""
    name, topic = unique("c"), unique("t/")
    first, _ = opened(cluster.nodes[2], V5, name, **persistent(V5))
    elsewhere, _ = opened(cluster.nodes[0], V5, name, **{**persistent(V5), "clean": True})
    assert first.expect(DISCONNECT).reason == TAKEN_OVER
    leave(elsewhere, 0, properties(session_expiry=0))
    back = after_its_end(cluster.nodes[2], name)
    back.subscribe(topic, 1)
    back.close()
    publisher, _ = opened(cluster.nodes[2], V5, None)
    publisher.publish(topic, b"waits", qos=1)
    cluster.nodes[2].kill()
    cluster.nodes[2] = cluster.spawn(2)
    again, connack = opened(cluster.nodes[2], V5, name, **persistent(V5))
    assert connack.resumed
    assert again.expect_message().payload == b"waits"
    again.expect_alive()
