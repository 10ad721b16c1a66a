# SPDX-License-Identifier: Apache-2.0
"""What becomes of a cluster of three when a node is killed, stands still, is cut off or has another time;
`scripts/measure.sh cluster faults` runs it.

Around each fault there are clients at every node: some that only stay, some with a will, and one that goes to another node
meanwhile. Both sides retain messages. When the fault is over the tables of all nodes have to be equal within five seconds.
"""

import argparse
import contextlib
import sys
import time

from harness import V5, Deadline, unique
from harness.cluster import await_equal_tables, get, running
from harness.faults.clock import FAKETIME
from harness.faults.nodes import PLACES, cut_off, follower, killed, leader, stopped
from harness.namespaces import Namespaces
from harness.wire import CONNACK, DISCONNECT, PUBACK, PUBLISH, Wire, ack, connect, publish, will_of

EQUAL_SECONDS = 5
UNAVAILABLE = 0x88


class Scene:
    """Clients of all nodes."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.base = unique("t")
        self.wanderer = unique("w")
        self.watchers = [self.client(place) for place in PLACES]
        for watcher in self.watchers:
            watcher.subscribe(f"{self.base}/#", 1)
        self.testators = [self.client(place, will=will_of(V5, f"{self.base}/will/{place}")) for place in PLACES]
        for testator in self.testators:
            # behind this SUBACK every node knows of the will
            testator.subscribe(unique("t/"))

    def client(self, place, client_id=None, **settings):
        deadline = Deadline(f"a client at node{place + 1}")
        while True:
            with self.cluster.inside(place):
                wire = Wire(self.cluster.nodes[place], V5)
            wire.send(connect(V5, client_id or unique("c"), keep_alive=0, **settings))
            if (connack := wire.receive()) is not None and (connack.kind, connack.reason) == (CONNACK, 0):
                return wire
            # a node that was taken for dead begins another start
            assert connack is None or connack.reason == UNAVAILABLE, connack
            deadline.left()

    def heard(self, place, end):
        """Topics of what came to a watcher before the message on `end`."""
        found = []
        while True:
            message = self.watchers[place].receive()
            assert message is not None, "a client that only stayed was cut"
            if message.kind != PUBLISH:
                continue
            if message.qos:
                self.watchers[place].send(ack(PUBACK, message.pid))
            found.append(message.topic.removeprefix(self.base + "/"))
            if found[-1] == end:
                return found[:-1]


@contextlib.contextmanager
def later(cluster, place, seconds):
    """Its wall clock is ahead, from a start on; what elapses is the same for all."""
    cluster.nodes[place].kill()
    clock = {"LD_PRELOAD": FAKETIME, "FAKETIME": f"+{seconds}s", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    cluster.nodes[place] = cluster.spawn(place, env=clock)
    yield


# name: (which node, the fault, whether it is taken for dead, and its clients are lost)
FAULTS = {
    "a follower killed": (follower, killed, True),
    "the leader killed": (leader, killed, True),
    "a follower stopped for 15 s": (follower, lambda *of: stopped(*of, 15), True),
    "the leader stopped for 15 s": (leader, lambda *of: stopped(*of, 15), True),
    "a follower cut off for 10 s": (follower, lambda *of: cut_off(*of, 10), False),
    "the leader cut off for 10 s": (leader, lambda *of: cut_off(*of, 10), False),
    "a follower cut off for 60 s": (follower, lambda *of: cut_off(*of, 60), True),
    "the leader cut off for 60 s": (leader, lambda *of: cut_off(*of, 60), True),
    "two followers that do not hear each other for 20 s": (
        follower,
        lambda cluster, place: cut_off(cluster, place, 20, [(place + 1) % 3]),
        False,
    ),
    "the leader and a follower that do not hear each other for 20 s": (
        follower,
        lambda cluster, place: cut_off(cluster, place, 20, [leader(cluster)]),
        False,
    ),
    "a follower 30 s ahead": (follower, lambda *of: later(*of, 30), True),
}


def judge(cluster, name):
    """What was wrong, and how long the tables took."""
    choose, fault, is_dead = FAULTS[name]
    place, wrong = choose(cluster), []
    scene = Scene(cluster)
    survivors = [at for at in PLACES if at != place]
    wandered = scene.client(place, scene.wanderer)
    with fault(cluster, place):
        # the same client id elsewhere
        moved = scene.client(survivors[0], scene.wanderer)
        moved.subscribe(unique("t/"))
        retaining = [survivors[1]]
        if cluster.nodes[place].process.returncode is None:
            retaining.append(place)
        for at in retaining:
            scene.watchers[at].send(publish(V5, f"{scene.base}/retained/{at}", b"x", retain=True))
            scene.watchers[at].send(publish(V5, f"{scene.base}/retained/both", b"%d" % at, retain=True))
    healed = time.monotonic()
    for at in PLACES:
        with cluster.inside(at):
            while get(cluster.nodes[at], "/readyz")[0] != 200:
                assert time.monotonic() - healed < 60, f"{name}: node{at + 1} is not ready"
    await_equal_tables(cluster)
    took = time.monotonic() - healed
    if took > EQUAL_SECONDS:
        wrong.append(f"tables equal after {took:.1f} s")
    end = f"end-{unique()}"
    scene.client(place).publish(f"{scene.base}/{end}", qos=1)
    for at in survivors if is_dead else PLACES:
        found = scene.heard(at, end)
        wills = [topic for topic in found if topic.startswith("will/")]
        if wills != [f"will/{place}"] * is_dead:
            wrong.append(f"wills at node{at + 1}: {wills}")
        scene.testators[at].expect_alive()
    moved.expect_alive()
    last = wandered.receive(5)
    if last is not None and last.kind != DISCONNECT:
        wrong.append(f"the client that moved is still at node{place + 1}: {last}")
    for wire in (*scene.watchers, *scene.testators, moved, wandered):
        wire.close()
    return wrong, took


def main():
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster faults", description=__doc__.splitlines()[0])
    parser.add_argument("--only", metavar="WORDS", default="", help="faults whose names have these words")
    asked = parser.parse_args()
    holds, network = True, Namespaces(4)
    try:
        with running(network=network) as cluster:
            for name in FAULTS:
                if asked.only in name:
                    wrong, took = judge(cluster, name)
                    holds &= not wrong
                    print(f"{name}: tables equal {took:.1f} s after it was over{'; '.join(['', *wrong])}", flush=True)
    finally:
        network.close()
    sys.exit(not holds)


if __name__ == "__main__":
    main()
