# SPDX-License-Identifier: Apache-2.0
"""Sends numbered messages through a cluster of three during a fault, and counts what was promised and not kept.

`scripts/measure.sh cluster keeping` runs it. Each run has a cluster of its own, with publishers, subscribers, members of a shared
group and wills at every node. Some clients stay at their node, some go to another when theirs fails them, some all the time. It
is counted when everything is back; `tally.py` says what the columns mean. `moving` is the number of persistent clients that
waited for CONNACK when the fault began, `pause` the longest wait in seconds of a client that stayed at a node which was not hit.

With `--store redis` the nodes share one redis, which no fault hits. With `--for-good`, a killed node loses its disk and never
returns: another adopts its sessions, and all its clients go elsewhere. `resumed` is the time in seconds until the last of them
has its session again. With `--replicas 1` that counts what is lost.

For stores with copies, `scripts/soak.sh` overlaps these faults and others.
"""

import argparse
import collections
import contextlib
import functools
import itertools
import math
import multiprocessing
import random
import subprocess
import sys
import time
import traceback
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

from harness import V5, V311, Deadline
from harness.broker import TARGET
from harness.cluster import running
from harness.faults.losses import killed_for_good, replicas_on_and_off, restart_in_turn
from harness.faults.nodes import PLACES, cut_off, follower, killed, leader, stopped
from harness.faults.power import Power
from harness.namespaces import Namespaces
from harness.releases.upgrade import upgraded_in_turn
from harness.servers.redis import Redis
from harness.sessions import await_adoption
from harness.traffic.crowd import Crowd, Mortal, Receiver, Sender
from harness.traffic.tally import LEASE_SECONDS, Tally

COUNTS = (
    *("acked", "lost", "qos2_doubled", "qos1_doubled", "misordered", "wills_lost", "wills_twice", "connected_twice"),
    *("late", "given_up", "fresh", "sessions_lost", "refused", "moving", "qos1_uncaused"),
)
COLUMNS = ("commit", "fault", "store", "dead_node_timeout", "holder_timeout", *COUNTS, "resumed", "pause", "verdict")
# for nodes to have their leases, and clients to be let in
READY_SECONDS = 60
# sessions that set out for another node, within so many seconds, when one of the two is to be killed
MOVERS, MOVING_SECONDS = 20, 0.1
# of each publisher, after each step of an upgrade
TRAFFIC_MESSAGES = 40
# its network is beside those of the nodes
REDIS_PLACE = len(PLACES)


@dataclass(frozen=True)
class Plan:
    """One run; times are seconds."""

    fault: str
    # how long it lasts, if not as long as `FAULTS` says
    seconds: float | None = None
    # of messages before the fault, and after it
    margin: float = 3
    # of each publisher, per second
    rate: float = 100
    # in which nothing may come at the end
    patience: float = 60
    store: str = "fjall"
    # `cluster.replicas`, if it is set
    replicas: int | None = None
    # of each node, if not as many as the suite runs with
    shards: int | None = None
    dead_node_timeout: int = 10
    holder_timeout: int = 300
    # the binary that a rolling restart begins with
    previous: Path | None = None
    # the node that is killed never returns
    for_good: bool = False


class Scene:
    """The clients of one run; the fault is to hit the node of `place`."""

    def __init__(self, crowd, place, plan):
        self.crowd, self.cluster, self.place, self.plan = crowd, crowd.cluster, place, plan
        self.other = other = (place + crowd.random.choice((1, 2))) % 3
        versions = itertools.cycle(crowd.random.sample((V5, V311), 2))

        def client(kind, at, name, *arguments, **habits):
            return kind(crowd, at, name, next(versions), *arguments, **habits)

        def everywhere(kind, name, *arguments, **habits):
            return [client(kind, at, f"{name}{at + 1}", *arguments, **habits) for at in PLACES]

        self.senders = [
            *everywhere(Sender, "pub"),
            client(Sender, place, "pub-clean", clean=True, roams=True),
            client(Sender, place, "pub-hops", stay=2),
        ]
        self.sleepers = [client(Receiver, place, "away", self.senders[other].topics, roams=True)]
        receivers = [
            *self.sleepers,
            *everywhere(Receiver, "clean", self.senders[place].topics, clean=True),
            client(Receiver, place, "clean-hops", self.senders[other].topics, clean=True, stay=1),
        ]
        groups = []
        for qos in (1, 2):
            topics = f"numbered/+/{qos}"
            receivers += everywhere(Receiver, f"q{qos}-sub", topics)
            receivers.append(client(Receiver, place, f"q{qos}-flees", topics, roams=True))
            receivers.append(client(Receiver, other, f"q{qos}-hops", topics, stay=1))
            groups.append(everywhere(Receiver, f"q{qos}-member", f"$share/group/{topics}", roams=True))
        self.tally = Tally(crowd, self.senders, [*([each] for each in receivers), *groups])
        self.heirs = everywhere(Receiver, "heir", "wills/+")
        # these die during the fault, the others with their node or at the end
        self.doomed = everywhere(Mortal, "doomed", clean=True)
        self.mortals = [*self.doomed, *everywhere(Mortal, "mortal"), *everywhere(Mortal, "mortal-clean", clean=True)]

    @property
    def remaining(self):
        return [at for at, node in enumerate(self.cluster.nodes) if node.process.poll() is None]

    def longest_resume(self):
        """Seconds from the fault until the last persistent client that was connected to its node had resumed elsewhere."""
        began, waits = self.tally.fault[0], []
        for client in self.crowd.clients:
            places = [place for at, place, what in client.diary if at < began and what in ("resumed", "new session")]
            if places[-1:] == [self.place] and client not in self.sleepers:
                waits += [at - began for at, _, what in client.diary if at > began and what == "resumed"][:1]
        return max(waits, default=0)

    def begin(self):
        """Everybody has subscribed, and messages flow."""
        crowd = self.crowd
        is_ready = crowd.serve(READY_SECONDS, lambda: all(each.is_ready for each in crowd.clients))
        assert is_ready, f"not let in: {[each.name for each in crowd.clients if not each.is_ready]}"
        for sleeper in self.sleepers:
            sleeper.go_away()
        for sender in self.senders:
            sender.rate = self.plan.rate
        assert crowd.serve(READY_SECONDS, lambda: all(each.acknowledged for each in self.senders)), "nothing is acknowledged"
        crowd.is_restless = True
        crowd.serve(self.plan.margin * crowd.random.uniform(1, 1.3))

    def endure(self, fault):
        """Clients go on while `fault`, a context manager that may block, begins, lasts and ends."""
        crowd, plan, tally = self.crowd, self.plan, self.tally
        seconds = FAULTS[plan.fault].seconds if plan.seconds is None else plan.seconds
        tally.counts["moving"] = sum(each.is_connecting and not each.is_clean for each in crowd.clients)
        stack = contextlib.ExitStack()
        began = time.monotonic()
        crowd.during(lambda: stack.enter_context(fault))
        down_at = time.monotonic()
        crowd.serve(seconds / 2)
        for mortal in self.doomed:
            mortal.go_away()
        crowd.serve(seconds / 2)
        crowd.during(stack.close)
        crowd.during(lambda: self.cluster.await_ready(*self.remaining, seconds=READY_SECONDS))
        ended = time.monotonic()
        tally.fault = began, ended
        # the timeout runs from the last lease on
        if ended - began + LEASE_SECONDS >= plan.holder_timeout and not self.cluster.is_replicated:
            tally.down_at = down_at
        tally.details.append(f"node{self.place + 1}: from {began - crowd.began:.3f} on, all ready at {ended - crowd.began:.3f}")
        crowd.serve(plan.margin)

    def await_traffic(self):
        """In a fault's thread: returns once each publisher has more acknowledgements, and each restless client has moved twice."""
        marks = [(each, len(each.acknowledged) + TRAFFIC_MESSAGES) for each in self.senders]
        moves = [(each, each.connections + 2) for each in self.crowd.clients if each.stay < math.inf]
        deadline = Deadline("messages flow and sessions move", READY_SECONDS)
        while any(len(each.acknowledged) < mark for each, mark in marks) or any(each.connections < mark for each, mark in moves):
            deadline.pause()

    def let_roam(self, places):
        for client in self.crowd.clients:
            if client.place in places and client not in self.mortals:
                client.roams = True

    def endure_kill(self):
        self.let_roam([self.place] if self.plan.for_good else [])
        fault = killed_for_good if self.plan.for_good else killed
        self.endure(fault(self.cluster, self.place))

    def settle(self):
        """Everything that is under way arrives, and is counted. Answers whether it came to rest."""
        crowd, tally = self.crowd, self.tally
        crowd.is_restless = False
        for sender in self.senders:
            sender.rate = 0
        for mortal in self.mortals:
            mortal.go_away()
        for sleeper in self.sleepers:
            if sleeper.socket is None:
                sleeper.come_to(self.other)
        is_settled = crowd.serve_out(self.plan.patience, self.is_settled)
        if is_settled:
            # second copies that are still on their way come before one more message of each QoS
            for sender in self.senders:
                sender.credit = 2
            is_settled = crowd.serve_out(self.plan.patience, self.is_settled)
        for name, what in self.unfinished():
            tally.tell(name, what)
        tally.count()
        tally.count_wills(self.mortals, self.heirs)
        return is_settled

    def is_settled(self):
        has_wills = all(mortal.will in heir.arrivals for mortal in self.mortals for heir in self.heirs)
        return has_wills and not self.crowd.abandoned and not any(self.unfinished()) and self.tally.is_complete()

    def unfinished(self):
        for client in self.crowd.clients:
            if not client.is_ready:
                yield client.name, "is not let in, or waits for SUBACK"
        for sender in self.senders:
            if sender.pending:
                yield sender.name, f"waits for {len(sender.pending)} answers, first for {next(iter(sender.pending.items()))}"
        for receiver in itertools.chain(*self.tally.audiences):
            if receiver.unreleased:
                yield receiver.name, f"waits for {len(receiver.unreleased)} PUBREL"
        for place in self.remaining:
            with self.cluster.inside(place):
                held = self.cluster.nodes[place].metric("corqtt_outbox_bytes")
            if held:
                yield f"node{place + 1}", f"has {held} bytes in its outboxes"


def plain(fault, *arguments):
    """The course of a fault that needs no preparation."""

    def play(scene):
        scene.begin()
        scene.endure(fault(scene.cluster, scene.place, *arguments))

    return play


def kill_one(scene):
    scene.begin()
    scene.endure_kill()


def kill_during_handovers(scene, gives):
    """Sessions with queues set out one after another; the node dies when some have arrived and others are on their way."""
    crowd = scene.crowd
    old, new = (scene.place, scene.other) if gives else (scene.other, scene.place)
    movers = [Receiver(crowd, old, f"mover{n}", (V5, V311)[n % 2], scene.senders[n % 3].topics, roams=True) for n in range(MOVERS)]
    scene.sleepers += movers
    scene.tally.audiences += [[each] for each in movers]
    scene.begin()
    for number, mover in enumerate(movers):
        mover.come_to(new, after=MOVING_SECONDS * number / MOVERS)
    enough = crowd.random.randint(1, MOVERS // 2)

    def is_time():
        arrived = sum(each.connections > 1 for each in movers)
        return arrived == MOVERS or (arrived >= enough and any(each.is_connecting for each in movers))

    assert crowd.serve(READY_SECONDS, is_time, every=0), "sessions do not arrive"
    scene.cluster.nodes[scene.place].process.kill()
    scene.endure_kill()


def cut_power(scene, everywhere=False):
    """Of its stores and logs a node keeps only what it had synced."""
    cluster, powers = scene.cluster, {}
    for place in PLACES if everywhere else [scene.place]:
        beside = cluster.directory / f"power{place}"
        beside.mkdir()
        power = powers[place] = Power(cluster.directory / str(place), beside, random.Random())
        cluster.nodes[place].stop()
        power.prepare()
        cluster.nodes[place] = cluster.spawn(place, env=power.env)
        cluster.await_ready()

    @contextlib.contextmanager
    def without_power():
        with (all_killed if everywhere else killed)(cluster, scene.place):
            for power in powers.values():
                power.cut()
            yield

    scene.begin()
    scene.endure(without_power())


@contextlib.contextmanager
def all_killed(cluster, _place):
    for node in cluster.nodes:
        node.process.kill()
    cluster.kill()
    yield
    cluster.bring_back(*PLACES)


@contextlib.contextmanager
def restarted_in_turn(cluster, place):
    restart_in_turn(cluster, place)
    yield


def restart_all(scene):
    scene.begin()
    if scene.plan.previous:
        scene.endure(upgraded_in_turn(scene.cluster, scene.place, scene.await_traffic))
    else:
        scene.endure(restarted_in_turn(scene.cluster, scene.place))


def restart_all_with_kills(scene):
    """After the first step the restarted node is killed and adopted, and after the second the node that is yet to restart."""
    cluster = scene.cluster
    victims = [(scene.place, None), ((scene.place + 2) % 3, scene.plan.previous)]

    def kill_amid_traffic():
        scene.await_traffic()
        if victims:
            place, program = victims.pop(0)
            cluster.nodes[place].kill()
            await_adoption(cluster, place)
            cluster.nodes[place] = cluster.spawn(place, program=program)
            cluster.await_ready(seconds=READY_SECONDS)
            cluster.await_copies(place, READY_SECONDS)
            scene.await_traffic()

    scene.begin()
    scene.endure(upgraded_in_turn(cluster, scene.place, kill_amid_traffic))


@contextlib.contextmanager
def lossy(cluster, place, directions, percent=100):
    """`directions` are (sender, receiver), counted from `place` on."""
    for sender, receiver in directions:
        cluster.network.lose((place + sender) % 3, (place + receiver) % 3, percent)
    yield
    cluster.network.heal()


def anyone(_cluster):
    return random.choice(PLACES)


# `hits`: the nodes whose clients do not count for the longest pause, from the chosen one on
Fault = collections.namedtuple("Fault", "choose play seconds hits needs_network", defaults=((0,), False))
DIRECTIONS = list(itertools.permutations(PLACES, 2))
ROLES = ("leader", "follower1", "follower2")

KILLS_OF_ONE = {
    "kill-follower": Fault(follower, kill_one, 15),
    "kill-leader": Fault(leader, kill_one, 15),
    "kill-old-holder": Fault(anyone, functools.partial(kill_during_handovers, gives=True), 15),
    "kill-new-holder": Fault(anyone, functools.partial(kill_during_handovers, gives=False), 15),
}
OF_REPLICAS = {
    "replicas-on-off": Fault(anyone, plain(replicas_on_and_off), 4, PLACES),
    "rolling-restart-kills": Fault(anyone, restart_all_with_kills, 0, PLACES),
}
FAULTS = {
    **KILLS_OF_ONE,
    "kill-all": Fault(anyone, plain(all_killed), 2, PLACES),
    "power-cut": Fault(anyone, cut_power, 5),
    "power-cut-all": Fault(anyone, functools.partial(cut_power, everywhere=True), 2, PLACES),
    **{f"stop-{seconds}s": Fault(anyone, plain(stopped, 0), seconds) for seconds in (2, 15, 60)},
    **{f"partition-{seconds}s": Fault(anyone, plain(cut_off, 0), seconds, needs_network=True) for seconds in (10, 60)},
    "link-cut": Fault(anyone, plain(lossy, [(0, 1), (1, 0)]), 15, (), needs_network=True),
    "one-link-left-60s": Fault(follower, plain(lossy, [(0, 2), (2, 0)]), 60, needs_network=True),
    **{
        f"one-way-{ROLES[one]}-{ROLES[other]}": Fault(leader, plain(lossy, [(one, other)]), 15, (), needs_network=True)
        for one, other in DIRECTIONS
    },
    "loss-30-percent": Fault(anyone, plain(lossy, DIRECTIONS, 30), 15, (), needs_network=True),
    "rolling-restart": Fault(anyone, restart_all, 0, PLACES),
    **OF_REPLICAS,
}


def redis_for(plan, network):
    """A context with a redis that all nodes reach, or with None for another store."""
    if plan.store != "redis":
        return contextlib.nullcontext()
    if network is None:
        return contextlib.closing(Redis())
    with network.inside(REDIS_PLACE):
        return contextlib.closing(Redis(network.host(REDIS_PLACE)))


def run(plan, network=None, parent=TARGET):
    """The figures of one run by column, and the details if it has failed."""
    fault = FAULTS[plan.fault]
    timeouts = {"dead-node-timeout": f"{plan.dead_node_timeout}s", "holder-timeout": f"{plan.holder_timeout}s"}
    keys = {**timeouts, "lease": f"{min(LEASE_SECONDS, plan.dead_node_timeout // 3)}s"}
    if replicas := 1 if plan.fault == "replicas-on-off" else plan.replicas:
        keys["replicas"] = replicas
    settings = {"store": plan.store, "cluster": keys, "program": plan.previous, "shards": plan.shards}
    with (
        redis_for(plan, network) as redis,
        running(parent, network=network, redis=redis, **settings) as cluster,
        Crowd(cluster, random.Random()) as crowd,
    ):
        cluster.await_ready()
        first_nodes = list(cluster.nodes)
        scene = Scene(crowd, fault.choose(cluster), plan)
        fault.play(scene)
        is_settled, tally = scene.settle(), scene.tally
        for node in (*first_nodes, *cluster.nodes):
            assert not node.panicked, f"a node panicked:\n{node.log_tail()}"
        pause = tally.longest_pause([(scene.place + at) % 3 for at in PLACES if at not in fault.hits])
        figures = {name: tally.counts[name] for name in COUNTS}
        figures["resumed"] = f"{scene.longest_resume():.2f}" if plan.for_good else "-"
        figures["pause"] = "-" if pause is None else f"{pause:.2f}"
        figures["verdict"] = "BROKEN" if tally.broken else "ok" if is_settled else "STUCK"
        if figures["verdict"] == "ok":
            return figures, ""
        began = time.strftime("%T", time.gmtime(time.time() - time.monotonic() + crowd.began))
        logs = [f"-- node{place + 1}\n{node.log_tail(25)}" for place, node in enumerate(cluster.nodes)]
        return figures, "\n".join([f"{plan.fault}, in seconds since {began} UTC", tally.report(), *logs])


def run_apart(plan):
    """In networks of its own, where no other run takes its ports; an error ends this run alone."""
    try:
        with contextlib.closing(Namespaces(REDIS_PLACE + 1)) as network:
            return run(plan, network)
    except Exception:
        return {"verdict": "ERROR"}, traceback.format_exc()


def arguments():
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh cluster keeping", description=__doc__.splitlines()[0], epilog=f"faults: {', '.join(FAULTS)}"
    )
    flag = parser.add_argument
    flag("--only", metavar="WORD,...", default="", help="faults whose names have one of these words")
    flag("--runs", type=int, default=2, help="of each fault (2)")
    flag("--jobs", type=int, default=1, help="clusters at once (1)")
    flag("--dead-node-timeout", type=int, metavar="SECONDS", help="10 and 300 in turn, unless named")
    flag("--holder-timeout", type=int, default=Plan.holder_timeout, metavar="SECONDS", help="300, which is longer than each fault")
    flag("--seconds", type=float, help="how long each fault lasts, instead of its own time")
    flag("--rate", type=float, default=Plan.rate, help="messages per second of each of the five publishers (100)")
    flag("--store", choices=("redb", "fjall", "redis", "memory"), default=Plan.store)
    flag("--for-good", action="store_true", help="only kills of one node, which loses its disk and never returns")
    flag("--replicas", type=int, choices=(1, 3), help="copies of each redb or fjall store (3)")
    flag("--previous", type=lambda path: Path(path).resolve(), metavar="BINARY", help="what nodes run before a rolling restart")
    flag("--patience", type=float, default=Plan.patience, metavar="SECONDS", help="how long nothing may come at the end (60)")
    flag("--commit", help="what the binary was built from, if not from this tree")
    asked = parser.parse_args()
    if asked.for_good:
        asked.dead_node_timeout = asked.dead_node_timeout or Plan.dead_node_timeout
    has_copies = asked.store in ("redb", "fjall") and asked.replicas != 1
    faults = KILLS_OF_ONE if asked.for_good else [name for name in FAULTS if has_copies or name not in OF_REPLICAS]
    asked.faults = [name for name in faults if any(word in name for word in asked.only.split(","))]
    if not asked.faults:
        parser.error(f"no fault has {asked.only} in its name")
    return asked


def main():
    asked = arguments()
    describe = ["git", "describe", "--always", "--dirty", "--exclude=*"]
    commit = asked.commit or subprocess.run(describe, capture_output=True, text=True).stdout.strip() or "-"
    previous = dict.fromkeys(("rolling-restart", *OF_REPLICAS), asked.previous)
    plans = [
        Plan(
            fault,
            seconds=asked.seconds,
            rate=asked.rate,
            patience=asked.patience,
            store=asked.store,
            replicas=asked.replicas,
            dead_node_timeout=asked.dead_node_timeout or (10, 300)[fault not in OF_REPLICAS and number % 2],
            holder_timeout=asked.holder_timeout,
            previous=previous.get(fault),
            for_good=asked.for_good,
        )
        for number in range(asked.runs)
        for fault in asked.faults
    ]
    print(*COLUMNS, sep="\t", flush=True)
    holds = True
    with ProcessPoolExecutor(asked.jobs, multiprocessing.get_context("fork")) as pool:
        runs = {pool.submit(run_apart, plan): plan for plan in plans}
        for done in as_completed(runs):
            plan, (figures, details) = runs[done], done.result()
            row = {"commit": commit, **vars(plan), **figures}
            if plan.previous:
                row["fault"] += " from the previous binary"
            if plan.for_good:
                row["fault"] += " for good"
            elif plan.seconds is not None:
                row["fault"] += f" for {plan.seconds:g} s"
            print(*(row.get(column, "-") for column in COLUMNS), sep="\t", flush=True)
            if details:
                holds = False
                print(details, file=sys.stderr, flush=True)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
