# SPDX-License-Identifier: Apache-2.0
"""A quota means the same on three nodes as on one."""

import contextlib
import os
import random
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, Deadline, unique
from harness.broker import SpawnedBroker
from harness.cluster import running
from harness.http import Api
from harness.servers.redis import store_flags
from harness.sessions import leave
from harness.tenants import Clients, await_usage, burst, door, drain, listeners, put
from harness.wire import PUBREC, SUBACK, Wire, connect, persistent, properties, publish, subscribe

SEEDS = range(int(os.environ.get("CORQTT_TEST_ROUNDS", "2")))
# what a message counts beside its payload: its topic and its tenant's namespace
OVERHEAD = 40
CLIENTS = 6


@pytest.fixture(scope="module", params=[1, 3], ids=["one-node", "three-nodes"])
def started(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("quotas")
    if request.param == 1:
        node = SpawnedBroker(listeners=listeners(), arguments=store_flags("fjall", directory / "store"))
        yield [node] * 3
        node.stop()
    else:
        with running(directory, listeners=listeners(), store="fjall") as cluster:
            cluster.await_ready()
            yield cluster.nodes


@pytest.fixture
def nodes(started):
    """Three nodes, or one node three times. Each test has a new generation of acme."""
    put(started[0], "acme")
    yield started
    Api(started[0]).delete("/api/v1/tenants/acme")


def each_at_once(work, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(work, items))


def draw_load(draw, topic_of):
    """For each publisher, its topics and payloads."""

    def message(number):
        return topic_of(number), unique("m").encode().ljust(draw.choice((20, 300, 1000, 3000)), b".")

    return [[message(at * 1000 + number) for number in range(draw.randint(50, 200))] for at in range(CLIENTS)]


def size_of(messages):
    return sum(len(payload) + OVERHEAD for _, payload in messages)


def test_a_burst_below_the_quota_reaches_a_slow_subscriber_on_another_node(nodes, clients):
    put(nodes[0], "acme", queued_bytes=1 << 20)
    subscriber = clients.connect(nodes[1], "acme", "subscriber", block=properties(receive_maximum=20))
    subscriber.subscribe("t", 1)
    messages = [("t", b"%1000d" % number) for number in range(700)]
    assert burst(clients.connect(nodes[0], "acme", "publisher"), messages) == messages
    assert drain(subscriber, 700) == messages


@pytest.mark.parametrize("part", [1.02, 0.3], ids=["below", "above"])
@pytest.mark.parametrize("seed", SEEDS)
def test_queued_bytes(nodes, clients, seed, part):
    draw = random.Random(seed)
    publishers = [clients.connect(draw.choice(nodes), "acme", f"publisher{at}") for at in range(CLIENTS)]
    for at in range(CLIENTS):
        sleeper = clients.connect(draw.choice(nodes), "acme", f"sleeper{at}", **persistent(V5))
        sleeper.subscribe(f"t/{at}", 1)
        leave(sleeper)
    loads = [draw_load(draw, lambda _, some=some: f"t/{draw.choice(some)}") for some in (range(CLIENTS), [0], [1, 2])]
    quota = int(max(sum(map(size_of, load)) for load in loads) * part)
    put(draw.choice(nodes), "acme", queued_bytes=quota)
    # each load fills other nodes, at once after the last has been read
    for load in loads:
        accepted = each_at_once(lambda pair: burst(*pair), list(zip(publishers, load, strict=True)))
        if part > 1:
            assert accepted == load
        else:
            assert quota * 0.9 <= sum(map(size_of, accepted)) <= quota * 1.5
        for at in range(CLIENTS):
            wanted = [message for some in accepted for message in some if message[0] == f"t/{at}"]
            sleeper = clients.connect(draw.choice(nodes), "acme", f"sleeper{at}", **persistent(V5))
            assert sorted(drain(sleeper, len(wanted))) == sorted(wanted)
            leave(sleeper)


@pytest.mark.parametrize("part", [1.02, 0.3], ids=["below", "above"])
@pytest.mark.parametrize("seed", SEEDS)
def test_retained_bytes(nodes, clients, seed, part):
    load = draw_load(random.Random(seed), "kept/{}".format)
    quota = int(sum(map(size_of, load)) * part)
    put(nodes[0], "acme", retained_bytes=quota)
    publishers = [clients.connect(nodes[at % 3], "acme", f"publisher{at}") for at in range(CLIENTS)]
    accepted = each_at_once(lambda pair: burst(*pair, retain=True), list(zip(publishers, load, strict=True)))
    assert accepted == load or part < 1
    assert quota * 0.9 <= await_usage(nodes[0], "acme")["retained_bytes"] <= quota * 1.1 + 3 * (3000 + OVERHEAD)

    # at the quota too, a new value replaces the old one on all nodes
    changed = [(topic, payload[::-1]) for some in accepted for topic, payload in some]
    assert burst(publishers[1], changed, retain=True) == changed
    for at, node in enumerate(nodes):
        reader = clients.connect(node, "acme", f"reader{at}")
        reader.subscribe("kept/#", amid_traffic=True)
        found, deadline = {}, Deadline("the retained messages arrive")
        while not set(changed) <= found.items():
            deadline.left()
            found |= dict(drain(reader, 1))


@pytest.mark.parametrize("qos", [1, 2])
def test_what_was_on_its_way_to_a_killed_node_is_kept_whatever_the_quota_says(tmp_path, clients, qos):
    with running(tmp_path, listeners=listeners(), store="fjall") as cluster:
        cluster.await_ready()
        first, _, last = cluster.nodes
        put(first, "acme", queued_bytes=100_000)
        # a refusal for one of two sessions must not double QoS 2 for the other
        far = ["far", "other"][:qos]
        for node, name in [(first, "near"), *((last, name) for name in far)]:
            sleeper = clients.connect(node, "acme", name, **persistent(V5))
            sleeper.subscribe("t", 1)
            leave(sleeper)
        publishers = [clients.connect(first, "acme", f"p{number}") for number in range(8)]
        assert publishers[0].publish("t", b"first", qos=qos).reason == 0
        last.kill()

        def send(wire):
            payloads = [unique("m").encode().ljust(1000) for _ in range(16)]
            return [payload for payload in payloads if wire.publish("t", payload, qos=qos).reason == 0]

        accepted = each_at_once(send, publishers)
        assert 40 < sum(map(len, accepted)) < 128
        cluster.bring_back(2)
        cluster.await_ready()
        for name in far:
            sleeper = clients.connect(cluster.nodes[2], "acme", name, **persistent(V5))
            missing, arrived = {payload for own in accepted for payload in own}, []
            while missing:
                arrived.append(sleeper.expect_message().payload)
                missing.discard(arrived[-1])
            assert [[payload for payload in arrived if payload in own] for own in accepted] == accepted


def test_a_session_whose_move_is_interrupted_gets_no_message_that_was_refused(tmp_path, clients):
    with running(tmp_path, listeners=listeners(), store="fjall") as cluster:
        cluster.await_ready()
        cluster.await_copies()
        third, old, new = cluster.nodes
        put(new, "acme", queued_bytes=2000)
        for node, name in ((old, "far"), (new, "near")):
            sleeper = clients.connect(node, "acme", name, **persistent(V5))
            sleeper.subscribe(name, 2)
            leave(sleeper)
        publisher = clients.connect(new, "acme", "publisher")
        assert len(burst(publisher, [("near", bytes(20))] * 50)) < 50
        # the move waits for the silent node, with its shadow subscribed
        third.process.send_signal(signal.SIGSTOP)
        with contextlib.closing(Wire(door(new, "acme"), V5)) as mover:
            mover.send(connect(V5, "far", keep_alive=0, **persistent(V5)))
            deadline = Deadline("the new node has a shadow")
            while new.metric("corqtt_subscriptions") < 2:
                deadline.pause()
            old.kill()
            publisher.send(publish(V5, "far", b"late".ljust(50), qos=2, pid=publisher.pid()))
        third.process.send_signal(signal.SIGCONT)
        is_accepted = publisher.expect(PUBREC).reason == 0
        cluster.bring_back(1)
        cluster.await_ready()
        put(new, "acme", queued_bytes=0)
        assert publisher.publish("far", b"end", qos=2).reason == 0
        sleeper = clients.connect(new, "acme", "far", **persistent(V5))
        expected = [b"late"] * is_accepted + [b"end"]
        assert [sleeper.expect_message().payload.strip() for _ in expected] == expected


def test_a_reader_gets_retained_messages_of_several_times_its_queued_bytes(nodes, clients):
    put(nodes[0], "acme", queued_bytes=10_000)
    messages = [(f"t/{number}", bytes(1000)) for number in range(50)]
    assert burst(clients.connect(nodes[0], "acme", "publisher"), messages, retain=True) == messages
    reader = clients.connect(nodes[1], "acme", "reader", **persistent(V5))
    reader.subscribe("t/#", 1)
    assert sorted(drain(reader, 50)) == sorted(messages)


def test_retained_messages_of_qos_0_and_of_operators_stay_within_the_quota(nodes, clients):
    put(nodes[0], "acme", retained_bytes=50_000)

    def flood(at):
        wire = clients.connect(nodes[at % 3], "acme", f"publisher{at}")
        wire.send(b"".join(publish(V5, f"kept/{at}/{number}", bytes(1000), retain=True) for number in range(200)))
        wire.publish("end", qos=1)

    each_at_once(flood, range(CLIENTS))
    for number in range(30):
        body = {"topic_name": f"more/{number}", "payload": "x" * 2000, "retain": True, "qos": 1}
        assert Api(nodes[number % 3]).request("POST", "/api/v1/mqtt/message", body, tenant="acme").status != 200
    assert 45_000 <= await_usage(nodes[0], "acme")["retained_bytes"] <= 55_000 + 3 * (1000 + OVERHEAD)


@pytest.mark.parametrize("more", [0, 7], ids=["below", "above"])
@pytest.mark.parametrize("quota", ["connections", "sessions", "subscriptions"])
@pytest.mark.parametrize("seed", SEEDS)
def test_counted_quotas(nodes, seed, quota, more):
    draw = random.Random(seed)
    limit = draw.randint(5, 30)
    put(nodes[0], "acme", **{quota: limit})
    for favoured in nodes[:2]:
        with Clients() as clients:

            def is_admitted(node, clients=clients):
                wire = clients.attempt(node, "acme", unique("c"))
                if wire.connack.reason:
                    return False
                wire.send(subscribe(V5, 1, ("t", 0)))
                return wire.expect(SUBACK).codes == [0]

            assert sum(each_at_once(is_admitted, [draw.choice([favoured, *nodes]) for _ in range(limit + more)])) == limit
        await_usage(nodes[0], "acme", sessions=0)


@pytest.mark.parametrize("quota", [{"messages_per_second": 2000}, {"bytes_per_second": 2_000_000}], ids=["messages", "bytes"])
@pytest.mark.parametrize("factor", [100, 1], ids=["below", "above"])
def test_rates(nodes, clients, quota, factor):
    put(nodes[0], "acme", **{name: limit * factor for name, limit in quota.items()})
    draw = random.Random(factor)
    subscriber = clients.connect(draw.choice(nodes), "acme", "subscriber", **persistent(V5))
    subscriber.subscribe("t", 1)
    load = draw_load(draw, lambda _: "t")
    publishers = [clients.connect(draw.choice(nodes), "acme", f"publisher{at}") for at in range(CLIENTS)]
    assert each_at_once(lambda pair: burst(*pair), list(zip(publishers, load, strict=True))) == load
    wanted = sorted(message for some in load for message in some)
    assert sorted(drain(subscriber, len(wanted))) == wanted
