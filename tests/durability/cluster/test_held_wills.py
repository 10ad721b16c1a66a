# SPDX-License-Identifier: Apache-2.0
"""A retained will that the cluster has held up yields to a later connection's retained message, and to nothing else."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, unique
from harness.cluster import order
from harness.faults.nodes import leader
from harness.sessions import HASTY, admitted
from harness.traffic.wills import (
    CLEAN,
    Watcher,
    await_end,
    await_replicated,
    await_retained,
    await_superseded,
    await_wills_left,
    device,
)
from harness.wire import persistent

SOON = {"limits": {"drain-timeout": "4s"}}


def send_away(node, cause):
    if cause == "drain":
        assert order(node, "node3/drain")[0] == 200
    elif cause == "sigterm":
        node.terminate()
    else:
        node.kill()


@pytest.mark.parametrize("cause", ("sigterm", *(pytest.param(cause, marks=pytest.mark.full) for cause in ("sigkill", "drain"))))
def test_only_a_later_connection_keeps_a_held_up_will_from_being_published(own_cluster, cause):
    # the wills must not be due before the devices are back
    cluster = own_cluster(store="memory", cluster={"dead-node-timeout": "6s"}, mqtt=SOON)
    first, second, victim = cluster.nodes
    base = unique("t")
    new_id, empty_id, no_will, away, older, shared = topics = [f"{base}/{name}" for name in "abcdef"]
    watchers = [Watcher(node, base) for node in (first, second)]
    earlier, _ = admitted(first, V5, unique("c"), **CLEAN)
    old = [device(victim, topic, 0, "" if topic == empty_id else None) for topic in topics]
    old.append(device(victim, shared, 1, reports=False))
    await_replicated(victim)
    send_away(victim, cause)
    for wire in old:
        await_end(wire)

    back = [device(first, new_id, 1), device(second, empty_id, 1, "")]
    # a later connection need not have a will
    admitted(second, V5, unique("c"), **CLEAN)[0].publish(no_will, b"online 1", qos=1, retain=True)
    earlier.publish(older, b"note 0", qos=1, retain=True)
    device(second, shared, 2, reports=False).close()
    await_wills_left(first, len(back))

    wanted = dict.fromkeys((new_id, empty_id, no_will), b"online 1") | dict.fromkeys((away, older), b"offline 0")
    await_retained((first, second), base, wanted)
    # a node that sends its clients away does not hold back the will of an empty client id
    wills = {(away, 0), (older, 0), (shared, 0), (shared, 1), (shared, 2)} | ({(empty_id, 0)} if cause != "sigkill" else set())
    for watcher in watchers:
        watcher.catch_up((first, second))
        got = {key: count for key, count in watcher.counts.items() if key[1].startswith(b"offline")}
        assert got == {(topic, b"offline %d" % turn): 1 for topic, turn in wills}
    alive = cluster.nodes if cause == "drain" else (first, second)
    await_superseded(alive, 3 if cause == "sigkill" else 2)


@pytest.mark.full
def test_a_will_yields_to_a_later_connection_that_has_cleared_its_topic(own_cluster):
    first, second, victim = own_cluster(store="memory", mqtt=SOON).nodes
    topic = unique("t/")
    old = device(victim, topic, 0)
    await_replicated(victim)
    send_away(victim, "sigterm")
    await_end(old)
    later, _ = admitted(second, V5, unique("c"), **CLEAN)
    later.publish(topic, b"", qos=1, retain=True)
    await_wills_left(first, 0)
    later.subscribe(topic)
    later.publish(topic, b"marker")
    assert later.expect_message().payload == b"marker"


@pytest.mark.full
@pytest.mark.parametrize("cause", ("sigterm", "sigkill", None))
def test_a_will_delay_is_no_hold_up(own_cluster, cause):
    first, second, victim = own_cluster(store="memory", cluster=HASTY, mqtt=SOON).nodes
    topic = unique("t/")
    old = device(victim, topic, 0, delay=8, **persistent(V5))
    await_replicated(victim)
    if cause:
        send_away(victim, cause)
        await_end(old)
    else:
        old.close()
    new = device(second, topic, 1)
    new.subscribe(topic, amid_traffic=True)
    assert [new.expect_message().payload for _ in range(2)] == [b"online 1", b"offline 0"]
    later, _ = admitted(first, V5, unique("c"), **CLEAN)
    later.subscribe(topic, amid_traffic=True)
    while later.expect_message().payload != b"offline 0":
        pass


@pytest.mark.full
def test_a_will_still_yields_after_every_node_has_restarted(own_cluster):
    cluster = own_cluster(store="fjall", mqtt={"limits": {"drain-timeout": "15s"}})
    base = unique("t")
    back, away = f"{base}/back", f"{base}/away"
    old = [device(cluster.nodes[2], topic, 0) for topic in (back, away)]
    await_replicated(cluster.nodes[2])
    for place in (2, 1, 0):
        cluster.nodes[place].stop()
        if place == 2:
            for wire in old:
                await_end(wire)
            admitted(cluster.nodes[0], V5, unique("c"), **CLEAN)[0].publish(back, b"online 1", qos=1, retain=True)
        cluster.bring_back(place)
        cluster.await_ready()
    await_wills_left(cluster.nodes[0], 0)
    await_retained(cluster.nodes, base, {back: b"online 1", away: b"offline 0"})


@pytest.mark.full
def test_the_wills_of_a_leader_that_restarts_at_once_precede_the_next_connections(own_cluster):
    cluster, base = own_cluster(store="fjall"), unique("t")
    for turn in range(0, 6, 2):
        place = leader(cluster)
        others = [node for node in cluster.nodes if node is not cluster.nodes[place]]
        topics = [f"{base}/{turn}/{number}" for number in range(12)]
        watcher = Watcher(others[0], f"{base}/{turn}")
        old = [device(cluster.nodes[place], topic, turn, topic) for topic in topics]
        await_replicated(cluster.nodes[place])
        cluster.nodes[place].kill()
        with ThreadPoolExecutor(len(topics)) as pool:
            returning = [pool.submit(device, others[at % 2], topic, turn + 1, topic) for at, topic in enumerate(topics)]
            cluster.bring_back(place)
            new = [each.result() for each in returning]
        watcher.await_all(topics, b"online %d" % (turn + 1))
        assert [watcher.counts[topic, b"offline %d" % turn] for topic in topics] == [1] * len(topics)
        for wire in old + new:
            wire.close()
        cluster.await_ready()
        cluster.await_copies()
