# SPDX-License-Identifier: Apache-2.0
"""Devices have a retained will "offline", and retain "online" after each CONNACK. No will follows a later "online"."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, Deadline, unique
from harness.cluster import get
from harness.sessions import HASTY, admitted, attempt
from harness.traffic.wills import Watcher, await_retained
from harness.wire import opened, publish, will_of

CLEAN = {"clean": True, "block": None}
NOT_AUTHORIZED = 0x87


def sizes(small, large):
    return (small, pytest.param(large, marks=pytest.mark.full))


def device(node, topic, turn, qos=1, **session):
    """Connection number `turn` of the device that reports on `topic`."""
    will = will_of(V5, topic, b"offline %d" % turn)
    wire, _ = admitted(node, V5, topic, will=will, will_qos=qos, will_retain=True, **session)
    wire.send(publish(V5, topic, b"online %d" % turn, qos=qos, retain=True, pid=turn + 1 if qos else None))
    return wire


def devices(node, topics, turn):
    with ThreadPoolExecutor(min(len(topics), 1000)) as pool:
        return list(pool.map(lambda topic: device(node, topic, turn, **CLEAN), topics))


def await_state(node, name, state):
    deadline = Deadline(f"{name} is {state}", 60)
    while {each["name"]: each["state"] for each in get(node, "/cluster/ms")[1]}[name] != state:
        deadline.pause()


@pytest.mark.parametrize("times", sizes(12, 1000))
@pytest.mark.parametrize("session", (CLEAN, {}), ids=("clean", "persistent"))
def test_no_will_follows_the_connection_that_took_over(cluster, session, times):
    """With each QoS, whether the old connection is still open or was closed just before, and also on the same node."""
    base = unique("t")
    topic = f"{base}/device"
    watchers = [Watcher(node, base) for node in cluster.nodes]
    last = device(cluster.nodes[0], topic, 0, **session)
    for turn in range(1, times + 1):
        watchers[turn % 3].await_all([topic], b"online %d" % (turn - 1))
        if turn % 4 == 0:
            last.close()
        former, last = last, device(cluster.nodes[(turn - turn // 7) % 3], topic, turn, qos=turn // 2 % 3, **session)
        former.close()
    for watcher in watchers:
        watcher.await_all([topic], b"online %d" % times)
        watcher.catch_up(cluster.nodes)
        assert max(watcher.counts.values()) == 1
    await_retained(cluster.nodes, base, {topic: b"online %d" % times})


@pytest.mark.parametrize("count, kills", ((20, 1), pytest.param(3000, 5, marks=pytest.mark.full)))
def test_only_devices_that_stay_away_from_a_killed_node_are_offline(own_cluster, count, kills):
    cluster = own_cluster(store="memory", cluster=HASTY if kills == 1 else {})
    for _ in range(kills):
        base, (first, second, victim) = unique("t"), cluster.nodes
        back, away = ([f"{base}/{kind}{number}" for number in range(size)] for kind, size in (("back", count), ("away", 5)))
        watchers = [Watcher(node, base) for node in (first, second)]
        old = devices(victim, back + away, 0)
        for watcher in watchers:
            watcher.await_all(back + away, b"online 0")
        # behind this SUBACK every node has the wills
        admitted(victim, V5, unique("c"))[0].subscribe(unique("t/"))
        victim.kill()
        for wire in old:
            wire.close()
        new = devices(first, back[::2], 1) + devices(second, back[1::2], 1)
        await_state(first, "node3", "dead")
        for watcher in watchers:
            watcher.await_all(back, b"online 1")
            watcher.await_all(away, b"offline 0")
            watcher.catch_up((first, second))
            assert [watcher.counts[topic, b"offline 0"] for topic in away] == [1] * len(away)
            watcher.wire.close()
        cluster.bring_back(2)
        cluster.await_ready()
        await_retained(cluster.nodes, base, dict.fromkeys(back, b"online 1") | dict.fromkeys(away, b"offline 0"))
        for wire in new:
            wire.close()


def test_a_paused_node_does_not_report_devices_that_have_moved(own_cluster):
    cluster, base = own_cluster(store="memory", cluster={"dead-node-timeout": "300s"}), unique("t")
    first, _, paused = cluster.nodes
    topics = [f"{base}/{number}" for number in range(10)]
    watchers = [Watcher(node, base) for node in cluster.nodes]
    old = devices(paused, topics, 0)
    for watcher in watchers:
        watcher.await_all(topics, b"online 0")
    admitted(paused, V5, unique("c"))[0].subscribe(unique("t/"))
    os.kill(paused.process.pid, signal.SIGSTOP)
    try:
        # the node finds these closed, and learns of the others from the log
        for wire in old[::2]:
            wire.close()
        new = devices(first, topics, 1)
        watchers[0].await_all(topics, b"online 1")
    finally:
        os.kill(paused.process.pid, signal.SIGCONT)
    cluster.await_ready()
    for watcher in watchers:
        watcher.await_all(topics, b"online 1")
        watcher.catch_up(cluster.nodes)
    await_retained(cluster.nodes, base, dict.fromkeys(topics, b"online 1"))
    for wire in new:
        wire.close()


def test_no_client_sends_or_gets_the_notice_of_superseded_wills(cluster):
    notices, topic = "$SYS/superseded-wills", unique("t/")
    listeners = [opened(node)[0] for node in cluster.nodes]
    for listener in listeners:
        for topic_filter in (notices, f"$share/{unique('g')}/{notices}", f"{topic}/end"):
            listener.subscribe(topic_filter)
    assert listeners[0].publish(notices, bytes(8), qos=1).reason == NOT_AUTHORIZED
    assert attempt(cluster.nodes[0], V5, unique("c"), will=will_of(V5, notices))[1].reason == NOT_AUTHORIZED
    # the second connection's node sends the notice, ahead of that connection's messages
    first = device(cluster.nodes[0], topic, 0, **CLEAN)
    second = device(cluster.nodes[1], topic, 1, qos=0, **CLEAN)
    second.publish(f"{topic}/end", b"end")
    assert [listener.expect_message().payload for listener in listeners] == [b"end"] * len(listeners)
    first.close()
