# SPDX-License-Identifier: Apache-2.0
"""A client subscribes to its reply topic, and sends its request without waiting for SUBACK. The service is on another node."""

import itertools
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, unique
from harness.faults.nodes import leader, stopped
from harness.sessions import admitted, resumed
from harness.wire import PING, PINGRESP, PUBLISH, disconnect, publish, subscribe, will_of

CLEAN = {"clean": True, "block": None}


@pytest.fixture
def requests(cluster):
    """The topic of a service on the last node. It replies on the topic that a request's payload names."""
    topic = unique("request/")
    wire, _ = admitted(cluster.nodes[-1], V5, unique("c"), **CLEAN)
    wire.subscribe(topic)

    def serve():
        while reply_topic := wire.expect_message().payload:
            wire.send(publish(V5, reply_topic, b"reply"))

    service = threading.Thread(target=serve)
    service.start()
    yield topic
    admitted(cluster.nodes[-1], V5, unique("c"), **CLEAN)[0].publish(topic, qos=1)
    service.join()


def ask(wire, requests, count, qos=0):
    """Sends so many pairs of SUBSCRIBE and request at once. Returns the seconds until the last reply."""
    topics = [unique("reply/") for _ in range(count)]
    packets = []
    for topic in topics:
        packets.append(subscribe(V5, wire.pid(), (topic, qos)))
        packets.append(publish(V5, requests, topic.encode(), qos=qos, pid=wire.pid() if qos else None))
    began = time.monotonic()
    wire.send(*packets)
    replies = []
    while len(replies) < count:
        if (found := wire.receive()).kind == PUBLISH:
            replies.append(found.topic)
    assert replies == topics
    return time.monotonic() - began


@pytest.mark.parametrize("session, qos", ((CLEAN, 0), ({}, 1)), ids=("clean", "persistent"))
def test_every_reply_arrives(cluster, requests, session, qos):
    for node in cluster.nodes[:2]:
        wire, _ = admitted(node, V5, unique("c"), **session)
        for count in (*[1] * 10, 300):
            ask(wire, requests, count, qos)


def test_a_client_that_resumes_its_session_at_once_gets_the_reply(cluster):
    node, name, request = cluster.nodes[0], unique("c"), unique("request/")
    service, _ = admitted(cluster.nodes[-1], V5, unique("c"), **CLEAN)
    service.subscribe(request)
    wire, _ = admitted(node, V5, name)
    with ThreadPoolExecutor(1) as pool:
        for _ in range(20):
            topic = unique("reply/")
            replied = pool.submit(lambda: service.publish(service.expect_message().payload.decode(), qos=1))
            wire.send(subscribe(V5, 1, (topic, 1)), publish(V5, request, topic.encode()), disconnect(V5))
            earlier, wire = wire, resumed(node, V5, name)
            replied.result()
            assert wire.expect_message().topic == topic
            earlier.close()


@pytest.mark.full
def test_200_requests_at_once_take_at_most_20_times_as_long_as_one(cluster, requests):
    times = {1: [], 200: []}
    for _ in range(21):
        for count, found in times.items():
            wire, _ = admitted(cluster.nodes[0], V5, unique("c"), **CLEAN)
            # the routes of the last client are withdrawn by the time of this SUBACK
            wire.subscribe(unique("t/"))
            found.append(ask(wire, requests, count))
            wire.close()
    one, many = map(statistics.median, times.values())
    print(f"one pair: {one * 1000:.1f} ms; 200 pairs: {many * 1000:.1f} ms")
    assert many <= 20 * one


@pytest.mark.full
@pytest.mark.parametrize("session", (CLEAN, {}), ids=("clean", "persistent"))
def test_a_client_that_disconnects_behind_its_request_and_returns_loses_nothing(own_cluster, session):
    """A silent third node makes each SUBACK take a lease, so the next CONNECT comes while the request is held."""
    cluster, topic = own_cluster(cluster={"dead-node-timeout": "300s"}), unique("t/")
    silent = (leader(cluster) + 1) % 3
    first, second = (node for place, node in enumerate(cluster.nodes) if place != silent)
    watcher, _ = admitted(second, V5, unique("c"), **CLEAN)
    watcher.subscribe(topic)
    with stopped(cluster, silent, 0):
        for payload, next_node in itertools.product((b"small", bytes(300_000)), (first, second)):
            name = unique("c")
            wire, _ = admitted(first, V5, name, will=will_of(V5, topic, b"will"), **session)
            wire.send(subscribe(V5, 1, (unique("reply/"), 0)), PING, publish(V5, topic, payload), PING)
            wire.expect(PINGRESP)
            wire.expect(PINGRESP)
            wire.send(disconnect(V5))
            wire.close()
            back, _ = admitted(next_node, V5, name, **CLEAN)
            assert watcher.expect_message().payload == payload
            back.publish(topic, b"marker")
            assert watcher.expect_message().payload == b"marker"
