# SPDX-License-Identifier: Apache-2.0
"""A node refuses a peer's QoS 2 message, and a crash loses the refusal. If the publisher is acknowledged, the message arrives."""

import pytest

from harness import V5, Deadline, unique
from harness.cluster import running
from harness.faults.nodes import leader
from harness.sessions import admitted, leave, namespaces, payloads_so_far, resumed, sleeper
from harness.wire import PUBREC, publish

LIMIT = 4


@pytest.mark.full
@pytest.mark.parametrize("crashing", (("sender",), ("receiver",), ("sender", "receiver")), ids="-".join)
def test_a_message_whose_refusal_was_lost_arrives(tmp_path, crashing):
    settings = {"store": "fjall", "cluster": {"replicas": 1}, "mqtt": {"limits": {"queue-messages": LIMIT, "queue-full": "reject"}}}
    with namespaces(3) as network, running(tmp_path, network=network, **settings) as cluster:
        cluster.await_ready()
        sender, receiver = (place for place in cluster.places if place != leader(cluster))
        topic, name = unique("t/"), unique("c")
        with cluster.inside(receiver):
            subscriber = sleeper(cluster.nodes[receiver], topic)
        with cluster.inside(sender):
            publisher, _ = admitted(cluster.nodes[sender], V5, name)
        assert [publisher.publish(topic, b"queued", qos=2).reason for _ in range(LIMIT)] == [0] * LIMIT

        network.lose(receiver, sender, 100)
        publisher.send(publish(V5, topic, b"refused", qos=2, pid=99))
        with cluster.inside(receiver):
            deadline = Deadline("the message is refused")
            while not cluster.nodes[receiver].metric("corqtt_messages_dropped_total"):
                deadline.pause()
            # this CONNACK waits for a later commit
            leave(admitted(cluster.nodes[receiver], V5, unique("c"))[0])
        places = [{"sender": sender, "receiver": receiver}[role] for role in crashing]
        for place in places:
            cluster.nodes[place].kill()
        network.heal()
        cluster.bring_back(*places)
        cluster.await_ready()

        with cluster.inside(sender):
            publisher = resumed(cluster.nodes[sender], V5, name)
        publisher.send(publish(V5, topic, b"refused", qos=2, pid=99, dup=True))
        assert publisher.expect(PUBREC).reason == 0
        # the repeat has been handled before this message, which finds the queue full
        assert publisher.publish(topic, b"later", qos=2).reason == 0x97
        with cluster.inside(receiver):
            client = resumed(cluster.nodes[receiver], V5, subscriber)
        assert [client.expect_message().payload for _ in range(LIMIT)] == [b"queued"] * LIMIT
        assert payloads_so_far(client, publisher, topic, 2) == [b"refused"]
