# SPDX-License-Identifier: Apache-2.0
"""Wherever publisher and subscribers are, they get what they would get of one broker."""

import itertools
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, unique
from harness.client import Will, World
from harness.cluster import Cluster

SEED = 20261222
FILTERS = {"exact": "{}/a/b", "one level": "{}/+/b", "all levels": "{}/#", "shared": "$share/g/{}/a/+"}
CASES_WHILE_NODES_JOIN = 50


def factors(nodes):
    places = range(nodes)
    return {
        "publisher": list(places),
        "subscribers": [at for count in (1, 2, 3) for at in itertools.combinations(places, count)],
        "filter": list(FILTERS),
        "qos": [0, 1, 2],
        "granted": [0, 1, 2],
        # whether the message is, and whether they come behind it
        "retained": ["no", "yes", "before they come"],
        # what the publisher has itself
        "own": ["nothing", "subscription", "no-local"],
        "source": ["publish", "will"],
    }


def covering(of):
    """Cases in which any two values of two factors meet: each time the one of fifty that has most new pairs."""
    draw = random.Random(SEED)
    left = {
        ((one, a), (other, b)) for one, other in itertools.combinations(of, 2) for a in of[one] for b in of[other]
    }
    while left:
        wanted = dict(min(left, key=repr))
        drawn = [{name: draw.choice(values) for name, values in of.items()} | wanted for _ in range(50)]
        pairs = [left.intersection(itertools.combinations(case.items(), 2)) for case in drawn]
        best = max(range(50), key=lambda at: len(pairs[at]))
        left -= pairs[best]
        yield drawn[best]


def deliver(worlds, case):
    """Runs a case: everybody gets what is due, and nothing else."""
    home = worlds[case["publisher"]]
    base = home.topic(unique())
    topic, payload = f"{base}/a/b", b"once"
    wanted, is_shared = FILTERS[case["filter"]].format(base), case["filter"] == "shared"
    is_retained, is_late = case["retained"] != "no", case["retained"] == "before they come"
    by_will = case["source"] == "will"
    qos = min(case["qos"], case["granted"])

    def subscribers():
        found = [worlds[at].connect() for at in case["subscribers"]]
        for each in found:
            each.subscribe(wanted, qos=case["granted"])
        return found

    witness = home.connect()
    witness.subscribe(topic)
    publisher = home.connect(will=Will(topic, payload, case["qos"], is_retained) if by_will else None)
    has_own = case["own"] != "nothing" and not by_will and not is_late
    # [MQTT5-3.8.3-4]: there is no no-local of a shared subscription
    no_local = case["own"] == "no-local" and not is_shared
    if has_own:
        publisher.subscribe(wanted, qos=case["granted"], no_local=no_local)
    receivers = [] if is_late else subscribers()
    if by_will:
        publisher.drop()
    else:
        publisher.publish(topic, payload, case["qos"], is_retained)
    witness.receive()
    if is_late:
        receivers = subscribers()
    if has_own:
        receivers.append(publisher)
    # a shared subscription gets nothing that was retained
    due = int(not is_late) if is_shared else len(receivers) - (has_own and no_local)
    home.loop.until(lambda: sum(len(each.inbox) for each in receivers) >= due, f"{due} messages in {case}")
    found = [each.fence(witness) for each in receivers]
    if has_own and not is_shared:
        assert len(found[-1]) == (not no_local), (case, found)
    assert sum(map(len, found)) == due, (case, found)
    assert max(map(len, found)) <= 1, (case, found)
    for message in itertools.chain(*found):
        assert (message.topic, message.payload, message.qos) == (topic, payload, qos), (case, message)
        # who comes while it is on its way may get it either way
        assert message.retain == is_late or (is_late and (by_will or case["qos"] == 0)), (case, message)
    for each in (*receivers, witness, publisher):
        if each.connected:
            each.disconnect()


def test_every_two_circumstances_meet(worlds):
    for case in covering(factors(3)):
        deliver(worlds, case)


@pytest.mark.full
def test_nodes_join_meanwhile(tmp_path):
    draw = random.Random(SEED)
    cluster = Cluster(3, places=5, directory=tmp_path)
    worlds = []

    def reach(node):
        worlds.append(World(node, V5))
        worlds[-1].loop = worlds[0].loop

    for node in cluster.nodes:
        reach(node)
    with ThreadPoolExecutor(1) as thread:
        joining = [thread.submit(cluster.spawn, place) for place in (3, 4)]
        for _ in range(CASES_WHILE_NODES_JOIN):
            while joining and joining[0].done():
                cluster.nodes.append(joining.pop(0).result())
                reach(cluster.nodes[-1])
            deliver(worlds, {name: draw.choice(values) for name, values in factors(len(worlds)).items()})
        cluster.nodes += [each.result() for each in joining]
    for world in worlds:
        world.close()
    cluster.stop()
