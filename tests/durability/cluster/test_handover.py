# SPDX-License-Identifier: Apache-2.0
"""A session follows its client to another node."""

import time

import pytest

from durability.cluster.handover import hopping, storm
from harness import V5, V311, unique
from harness.cluster import running
from harness.sessions import TAKEN_OVER, admitted, leave, payloads_so_far, resumed, sleeper
from harness.wire import DISCONNECT, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, ack, opened, properties, publish, will_of

NO_LOCAL, RETAIN_AS_PUBLISHED = 0x04, 0x08

both_versions = pytest.mark.parametrize("version", (V311, V5))


@pytest.fixture(scope="module", params=("redb", "memory"))
def cluster(request, tmp_path_factory):
    with running(tmp_path_factory.mktemp("cluster"), store=request.param) as found:
        found.await_ready()
        yield found
        found.stop()


def alarm(node, seconds):
    """Returns when the node itself has measured that time: by then it sent a will delayed by it."""
    topic = unique("alarm/")
    watcher, _ = opened(node)
    watcher.subscribe(topic)
    dying, _ = admitted(node, V5, unique("c"), will=will_of(V5, topic, block=properties(will_delay=seconds)))
    dying.close()
    watcher.expect_message()


@both_versions
def test_a_session_goes_round_with_its_client(cluster, version):
    """The former connection is closed, and what is published at any node comes once."""
    name, topic = unique("c"), unique("t/")
    publishers = [opened(node)[0] for node in cluster.nodes]
    client, _ = admitted(cluster.nodes[0], version, name)
    client.subscribe(topic, 2)
    for place in (1, 2, 0):
        former, client = client, resumed(cluster.nodes[place], version, name)
        former.expect_refused(TAKEN_OVER)
        for publisher in publishers:
            publisher.publish(topic, b"once", qos=2)
            assert payloads_so_far(client, publisher, topic, 2) == [b"once"]
        # the last PUBCOMP has been read
        client.expect_alive()


def test_subscriptions_keep_their_options_and_identifiers(cluster):
    name, base = unique("c"), unique("t")
    client, _ = admitted(cluster.nodes[0], V5, name)
    client.subscribe(f"{base}/options/+", 1 | NO_LOCAL | RETAIN_AS_PUBLISHED, properties(subscription_id=7))
    client.subscribe(f"{base}/plain", 2)
    client.subscribe(f"$share/group/{base}/shared", 1, properties(subscription_id=9))
    leave(client)
    client = resumed(cluster.nodes[1], V5, name)
    client.publish(f"{base}/options/own", qos=1)
    publisher, _ = opened(cluster.nodes[2])
    for level, *wanted in (("options/a", 1, True, [7]), ("plain", 2, False, None), ("shared", 1, False, [9])):
        publisher.publish(f"{base}/{level}", b"x", qos=2, retain=True)
        found = client.expect_message()
        assert found.topic == f"{base}/{level}"
        assert [found.qos, found.retain, found.properties.get("subscription_id")] == wanted


@both_versions
@pytest.mark.parametrize("qos", (1, 2))
def test_a_queue_keeps_its_order(cluster, version, qos):
    topic, payloads = unique("t/"), [b"%d" % number for number in range(10)]
    name = sleeper(cluster.nodes[0], topic, version)
    publisher, _ = opened(cluster.nodes[2])
    for payload in payloads:
        publisher.publish(topic, payload, qos=qos)
    assert payloads_so_far(resumed(cluster.nodes[1], version, name), publisher, topic, qos) == payloads


@both_versions
def test_what_was_in_flight_comes_again_with_its_packet_id(cluster, version):
    name, topic = unique("c"), unique("t/")
    former, _ = admitted(cluster.nodes[0], version, name)
    former.subscribe(topic, 2)
    publisher, _ = opened(cluster.nodes[2])

    def delivered(payload, qos):
        publisher.publish(topic, payload, qos=qos)
        return former.expect_message(acknowledge=False).pid

    done, one, two, received = delivered(b"done", 1), delivered(b"one", 1), delivered(b"two", 2), delivered(b"received", 2)
    former.send(ack(PUBACK, done), ack(PUBREC, received))
    former.expect(PUBREL)
    client = resumed(cluster.nodes[1], version, name)
    again = [client.receive() for _ in range(3)]
    assert [each.pid for each in again if each.kind == PUBREL] == [received]
    messages = [(each.pid, each.payload, each.qos, each.dup) for each in again if each.kind == PUBLISH]
    assert messages == [(one, b"one", 1, True), (two, b"two", 2, True)]
    client.send(ack(PUBACK, one), ack(PUBCOMP, received), ack(PUBREC, two))
    assert client.expect(PUBREL).pid == two
    client.send(ack(PUBCOMP, two))
    assert payloads_so_far(client, publisher, topic, 2) == []


@both_versions
def test_a_packet_id_that_was_not_released_is_known_at_the_next_node(cluster, version):
    name, topic = unique("c"), unique("t/")
    watchers = [admitted(node, V5, unique("c"))[0] for node in cluster.nodes]
    for watcher in watchers:
        watcher.subscribe(topic, 2)
    former, _ = admitted(cluster.nodes[0], version, name)
    former.send(publish(version, topic, b"first", qos=2, pid=77))
    former.expect(PUBREC)
    for watcher in watchers:
        assert watcher.expect_message().payload == b"first"
    client = resumed(cluster.nodes[1], version, name)
    # a repeat, and once the id is released another message
    for payload, dup in ((b"first", True), (b"second", False)):
        for packet, kind in ((publish(version, topic, payload, qos=2, pid=77, dup=dup), PUBREC), (ack(PUBREL, 77), PUBCOMP)):
            client.send(packet)
            answer = client.expect(kind)
            assert (answer.pid, answer.reason) == (77, 0)
    for watcher in watchers:
        assert watcher.expect_message().payload == b"second"


def test_messages_keep_their_properties_and_go_on_ageing(cluster):
    topic = unique("t/")
    name = sleeper(cluster.nodes[0], topic)
    publisher, _ = opened(cluster.nodes[0])
    began = time.monotonic()
    publisher.publish(topic, b"expires", qos=1, block=properties(message_expiry=1))
    publisher.publish(topic, b"lasts", qos=1, block=properties(message_expiry=600, user_property=("a", "b")))
    alarm(cluster.nodes[0], 2)
    found = resumed(cluster.nodes[1], V5, name).expect_message()
    assert (found.payload, found.properties["user_property"]) == (b"lasts", [("a", "b")])
    assert 598 - (time.monotonic() - began) <= found.properties["message_expiry"] < 600


def test_a_delayed_will_is_void_when_its_session_goes_on_elsewhere(cluster):
    """The end of the session would send it at once."""
    name, topic = unique("c"), unique("t/")
    watcher, _ = admitted(cluster.nodes[2], V5, unique("c"))
    watcher.subscribe(topic, 1)
    void, due = (will_of(V5, topic, payload, properties(will_delay=300)) for payload in (b"void", b"due"))
    admitted(cluster.nodes[0], V5, name, will=void, will_qos=1)[0].close()
    client = resumed(cluster.nodes[1], V5, name, will=due, will_qos=1)
    # 0x04: with its will
    leave(client, 0x04, properties(session_expiry=0))
    assert watcher.expect_message().payload == b"due"
    for node in cluster.nodes:
        assert payloads_so_far(watcher, opened(node)[0], topic, 1) == []


def test_sessions_move_while_publishers_go_on(cluster):
    tally, _, _ = hopping(cluster, sessions=20, queued=20, hops=3, at_once=10, rate=10)
    assert not tally.broken, tally.report()


@pytest.mark.parametrize("clean", (True, False), ids=("clean", "persistent"))
def test_each_connection_that_is_taken_over_leaves_one_will(cluster, clean):
    assert storm(cluster, 12, clean) == {}


def test_a_node_that_leaves_for_good_gives_its_sessions_away(own_cluster):
    cluster, topic = own_cluster(env={"CORQTT_LEAVE": "leave"}), unique("t/")
    names = [sleeper(cluster.nodes[2], topic) for _ in range(4)]
    connected = resumed(cluster.nodes[2], V5, names[0])
    publisher, _ = opened(cluster.nodes[0])
    publisher.publish(topic, b"before", qos=2)
    connected.expect_message(acknowledge=False)
    cluster.nodes[2].terminate()
    connected.expect(DISCONNECT)
    connected.close()
    assert cluster.nodes[2].wait() == 0
    publisher.publish(topic, b"after", qos=2)
    for number, name in enumerate(names):
        client = resumed(cluster.nodes[number % 2], V5, name)
        assert [client.expect_message().payload for _ in range(2)] == [b"before", b"after"]
