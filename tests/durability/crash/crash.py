# SPDX-License-Identifier: Apache-2.0
"""Kills the broker again and again under load and counts what was promised and not kept; `scripts/crash.sh` runs it.

Publishers send numbered messages with QoS 1 and 2 in sessions of their own, and send again after each crash what was not
acknowledged, as the specification says. Subscribers have persistent sessions: some are there most of the time, one is
mostly away, and three share a subscription. At the end everything is delivered, and then counted:

* lost: acknowledged (PUBACK, PUBREC), and never delivered to a subscriber, or to none of a shared group;
* doubled: QoS 2, and delivered more than once to a subscriber, or within a shared group;
* misordered: first delivered after a later one of the same publisher and QoS. Where queues refuse, neither counts for what was
  sent again: if its publisher had not heard of the refusal, it is another message;
* reused: a packet id that stood for a new message before the store knew that the old one was done: PUBREL came for it;
* sessions: not there any more (Session Present 0), though CONNACK had come;
* revived: there again, though CONNACK had come after a Clean Start that ended them;
* subscriptions: not there any more, though SUBACK had come: each round a client subscribes for the first time;
* unsubscriptions: there again, though UNSUBACK had come;
* wills: never delivered, though CONNACK had come and the client died with the broker;
* retained: after a restart a topic has neither what was acknowledged last nor something that was sent later.
"""

import argparse
import contextlib
import json
import os
import random
import selectors
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from harness import V5, V311
from harness.broker import ExitedAtStart, SpawnedBroker, binary
from harness.faults.power import Power
from harness.servers.redis import Redis, store_flags
from harness.traffic.backlog import SMALL_PAGES
from harness.traffic.clients import (
    Group,
    Last,
    Leaver,
    Newcomer,
    Publisher,
    Quitter,
    Reader,
    Retainer,
    Subscriber,
    Testator,
    acknowledged_by,
)

# a client that is mostly away must not lose what its queue has no room for
CONF = "mqtt:\n  limits:\n    queue-messages: 0\n    queue-bytes: 0\n"
# or its publishers are told
CONF_REJECT = "mqtt:\n  limits:\n    queue-messages: 100\n    queue-full: reject\n"
# how long nothing may come (in outage.py: how long all of it may take)
DRAIN_SECONDS = 60
# where a process can be told to end (shards/src/lib.rs says what each is), and how often a round comes there at least
STEPS = {
    "commit": 60,
    "puback": 60,
    "received": 60,
    "pubrec-sent": 60,
    "pubrel-kept": 60,
    "begun": 60,
    "publish-sent": 60,
    "pubrec-kept": 60,
    "pubcomp": 60,
    "freed": 60,
    "connack": 5,
    "suback": 1,
    "forward": 60,
    "settled": 60,
    "page": 20,
}
# the same for the steps inside work that takes many commits, which long_work.py runs
LONG_STEPS = {"discard": 4, "lend": 30, "migrate": 6}
# they are between shards
STEPS_BETWEEN = ("forward", "settled")
# how long a process has to come to its step
STEP_SECONDS = 5
# how long nothing may come of what nobody has to publish: wills and what is retained
QUIET_SECONDS = 5
# what must not be
BROKEN = (
    "lost",
    "doubled",
    "misordered",
    "reused",
    "sessions",
    "revived",
    "subscriptions",
    "unsubscriptions",
    "wills",
    "retained",
    "undelivered",
)


@dataclass
class Result:
    rounds: int = 0
    # rounds that ended at the step where they were to; None: all ended at random instants
    hits: int | None = None
    acknowledged: int = 0
    refused: int = 0
    delivered: int = 0
    lost: int = 0
    # how long before its crash the first of QoS 1 was acknowledged: with QoS 2 an earlier crash may have left packet ids that one
    # side knows
    lost_ms: int = 0
    doubled: int = 0
    misordered: int = 0
    reused: int = 0
    sessions: int = 0
    revived: int = 0
    subscriptions: int = 0
    unsubscriptions: int = 0
    wills: int = 0
    retained: int = 0
    undelivered: int = 0
    # sectors and lists of names that the power cuts took
    dropped: int = 0
    examples: list = field(default_factory=list)

    def broken(self):
        return {name for name in BROKEN if getattr(self, name)}

    def is_clean(self):
        return self.hits != 0 and not self.broken()


def judge(result, publishers, subscribers, settled, crashes=(), rejects=False):
    """Counts what is missing, and what is there too often or too late, when all has been delivered."""
    times = {key: at for each in publishers for key, at in each.acknowledged.items()}
    acknowledged = acknowledged_by(publishers)
    result.acknowledged = len(acknowledged)
    result.refused = sum(each.refused for each in publishers)
    other_messages = set().union(*(each.repeated for each in publishers)) if rejects else set()
    for subscriber in subscribers:
        lost = sorted(acknowledged - subscriber.counts.keys())
        doubled = sorted(key for key, count in subscriber.counts.items() if key[1] == 2 and count > 1 and key not in other_messages)
        result.delivered += sum(subscriber.counts.values())
        result.lost += len(lost)
        for key in (key for key in lost if key[1] == 1):
            killed_at = next((killed for killed, over in crashes if over >= times[key]), times[key])
            result.lost_ms = max(result.lost_ms, round((killed_at - times[key]) * 1000))
        result.doubled += len(doubled)
        result.misordered += len(subscriber.misordered - other_messages)
        result.reused += subscriber.reused
        result.examples += [(subscriber.name, "lost", *key) for key in lost[:3]]
        result.examples += [(subscriber.name, "doubled", *key) for key in doubled[:3]]
    result.sessions = sum(each.sessions_lost for each in (*publishers, *subscribers))
    result.undelivered = not settled and not result.lost
    return result


class Run:
    """One store, killed so many times."""

    def __init__(
        self, rounds, seed, crash_at, flags, power, *, lags=False, rejects=False, small_pages=False, drain_seconds=DRAIN_SECONDS
    ):
        self.rounds = rounds
        # what is acknowledged is not kept at once
        self.lags = lags
        # "STEP:N": when the process comes there for the Nth time at the latest
        self.crash_at, _, passes = (crash_at or "").partition(":")
        self.passes = int(passes or STEPS.get(self.crash_at, 0))
        self.env = SMALL_PAGES if small_pages or self.crash_at == "page" else {}
        self.random = random.Random(seed)
        self.power = power
        self.flags = flags
        self.rejects = rejects
        self.conf = CONF_REJECT if rejects else CONF
        self.drain_seconds = drain_seconds
        # before 5.0 who is refused is closed, and sends it again: to those who had room it is another message
        self.publishers = [Publisher("p1", V5 if rejects else V311), Publisher("p2", V5), Publisher("p3", V5)]
        self.there = [Subscriber("there-1", V5), Subscriber("there-2", V311)]
        self.away = [Subscriber("away", V5)]
        # with two shards, two members share one: a needless replay of an intent record then picks the wrong member
        self.group = Group("group", V5, V311, V5)
        self.retainers = [Retainer("r1", V311), Retainer("r2", V5)]
        self.testators = [Testator("t1", V311), Testator("t2", V5)]
        self.heir = Subscriber("heir", V5, "wills/+")
        self.leavers = [Leaver("l1", V311), Leaver("l2", V5)]
        self.newcomers, self.quitters = [], []
        # when each began, and when what had come by then was read
        self.crashes = []
        self.broker = self.killed_at = None

    @property
    def subscribers(self):
        """Who is to get everything."""
        return [*self.there, *self.away, self.group]

    @property
    def always_there(self):
        return [*self.publishers, *self.retainers, *self.group.members, self.heir]

    def start(self, crash_at=None):
        env = self.env | ({} if crash_at is None else {"CORQTT_CRASH_AT": crash_at})
        shards = self.random.choice((2, 4) if self.crash_at in STEPS_BETWEEN else (1, 2, 4))
        if self.power is not None:
            self.power.prepare()
            env |= self.power.env
        try:
            self.broker = SpawnedBroker(conf=self.conf, shards=shards, arguments=self.flags, env=env, level="info")
        except ExitedAtStart as exited:
            # what a start settles comes to some of the steps, too
            if crash_at is None or exited.status != -signal.SIGABRT:
                raise
            if self.power is not None:
                self.power.cut()
            self.start()

    def interrupt(self):
        """A start on the store that does not come to its end, or has just come to it."""
        env = {**os.environ, **self.env}
        if self.power is not None:
            self.power.prepare()
            env |= self.power.env
        broker = subprocess.Popen([*bare_command(), *self.flags], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            broker.wait(self.random.uniform(0, 0.2))
            raise AssertionError(f"the broker ended by itself:\n{broker.communicate()[0].decode()}")
        broker.kill()
        broker.communicate()
        if self.power is not None:
            self.power.cut()

    def kill(self):
        """True if the broker had ended itself at its step."""
        self.killed_at = time.monotonic()
        self.broker.kill()
        status = self.broker.process.returncode
        is_hit = bool(self.crash_at) and status == -signal.SIGABRT
        is_well = not self.broker.panicked and (is_hit or status == -signal.SIGKILL)
        assert is_well, f"the broker ended with {status}:\n{self.broker.log_tail()}"
        if self.power is not None:
            self.power.cut()
        return is_hit

    def serve(self, clients, seconds, until=None, kills=False):
        """Lets these clients do what they do, for so long; `until` something: until nothing has come for so long.

        `kills`: then the broker is killed, while they are connected. What it had sent by then counts. True if it had
        ended itself at its step.
        """
        is_hit = False
        with selectors.DefaultSelector() as selector:
            for client in clients:
                try:
                    client.open(self.broker)
                except OSError:
                    client.close()
                    continue
                selector.register(client.socket, selectors.EVENT_READ, client)
            end = time.monotonic() + seconds
            while selector.get_map() and (left := end - time.monotonic()) > 0:
                come = selector.select(min(left, 0.05))
                for key, _ in come:
                    if not key.data.readable():
                        selector.unregister(key.fileobj)
                if come and until is not None:
                    end = time.monotonic() + seconds
                if until is not None and until():
                    break
                if self.broker.process.poll() is not None:
                    break
            if kills:
                is_hit = self.kill()
                while selector.get_map():
                    for key, _ in selector.select():
                        if not key.data.readable():
                            selector.unregister(key.fileobj)
        for client in clients:
            client.close()
        return is_hit

    def look(self, result):
        """Compares what is retained with what may be, while nobody publishes; what is wrong once stays so."""
        if result.retained:
            return
        may = {topic: contents for each in self.retainers for topic, contents in each.retained().items()}
        reader = Reader(may)
        self.serve([reader], QUIET_SECONDS, reader.has_all)
        wrong = reader.wrong()
        result.retained += len(wrong)
        result.examples += [("retained", topic, content.decode()) for topic, content in wrong[:3]]

    def retained_amiss(self):
        """How many more or fewer are retained than should be: nobody waits for what was cleared."""
        wanted = sum(contents != {b""} for each in self.retainers for contents in each.retained().values())
        # the broker may tell numbers of a moment ago
        end = time.monotonic() + 1
        while (amiss := abs(self.broker.metric("corqtt_retained_messages") - wanted)) and time.monotonic() < end:
            pass
        return amiss

    def wills_lost(self):
        return acknowledged_by(self.testators) - self.heir.counts.keys()

    def settle(self):
        """Everything that is under way arrives."""
        for publisher in (*self.publishers, *self.retainers):
            publisher.stops = True

        def done():
            if any(publisher.pending for publisher in (*self.publishers, *self.retainers)):
                return False
            # most of the time the number tells
            count = sum(len(publisher.acknowledged) for publisher in self.publishers)
            if any(len(each.counts) < count or each.unreleased for each in self.subscribers):
                return False
            wanted = acknowledged_by(self.publishers)
            return all(wanted <= each.counts.keys() for each in self.subscribers)

        self.serve([*self.always_there, *self.there, *self.away], self.drain_seconds, done)
        self.serve([self.heir], QUIET_SECONDS, lambda: not self.wills_lost())
        newcomers = [each for each in self.newcomers if each.is_subscribed]
        quitters = [each for each in self.quitters if each.has_quit]

        last = Last("last", V5)

        def all_have_it():
            return last.acknowledged and all(each.has_final for each in newcomers)

        self.serve([*newcomers, last], self.drain_seconds, all_have_it)
        # what they should not get would be in their queues
        self.serve(quitters, QUIET_SECONDS, lambda: all(each.has_answer for each in quitters))
        return done()

    def run(self):
        result = Result(hits=0 if self.crash_at else None)
        # everybody has a session and a subscription before the first crash
        self.start()
        subscribers = (*self.there, *self.away, *self.group.members, self.heir)
        self.serve(subscribers, 10, lambda: all(each.is_subscribed for each in subscribers), kills=not self.lags)
        if self.lags:
            self.broker.stop()
        for number in range(self.rounds):
            is_sound = not self.lags and (self.power is None or self.power.syncs)
            if is_sound and self.random.random() < 0.2:
                self.interrupt()
            crash_at, seconds = None, self.random.uniform(0.05, 0.5)
            if self.crash_at:
                crash_at = f"{self.crash_at}:{self.random.randint(1, self.passes)}"
                seconds = STEP_SECONDS
            self.start(crash_at)
            if self.crash_at != "suback":
                # or it would have the only one
                self.look(result)
            clients = [*self.always_there, *self.there, *self.leavers]
            # who comes back before its will is sent may take it back
            clients += [each for each in self.testators if each.acknowledged <= self.heir.counts.keys()]
            if self.random.random() < 0.2:
                clients += self.away
            if self.random.random() < 0.2:
                clients.remove(self.random.choice(self.there))
            # the last one comes back, to see whether its session is there
            self.newcomers.append(Newcomer(f"new-{number}", self.random.choice((V311, V5))))
            clients += self.newcomers[-2:]
            self.quitters.append(Quitter(f"quits-{number}", self.random.choice((V311, V5))))
            clients += self.quitters[-2:]
            is_hit = self.serve(clients, seconds, kills=True)
            self.crashes.append((self.killed_at, time.monotonic()))
            if result.hits is not None:
                result.hits += is_hit
            result.rounds = number + 1
        self.start()
        settled = self.settle()
        self.look(result)
        result.retained = result.retained or self.retained_amiss()
        self.broker.stop()
        judge(result, self.publishers, self.subscribers, settled, self.crashes, self.rejects)
        others = (*self.newcomers, *self.quitters, *self.retainers, *self.testators, self.heir)
        result.sessions += sum(each.sessions_lost for each in others)
        result.revived = sum(each.revived for each in self.leavers)
        wills = sorted(self.wills_lost())
        result.wills = len(wills)
        result.examples += [("will", *key) for key in wills[:3]]
        result.subscriptions = sum(each.is_subscribed and not each.has_final for each in self.newcomers)
        result.unsubscriptions = sum(each.has_final for each in self.quitters if each.has_quit)
        result.dropped = 0 if self.power is None else self.power.dropped
        return result


def crash(way, rounds, seed, crash_at=None, power=None, sync="always", **settings):
    """`power`: "cut" takes with each kill what the process had not synced, with "lies" the disk syncs nothing."""
    if crash_at and crash_at.partition(":")[0] in LONG_STEPS:
        from durability.crash.long_work import crash_in_long_work

        return crash_in_long_work(way, rounds, seed, crash_at, power)
    with contextlib.ExitStack() as stack:
        # without symbolic links: power.c compares paths
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="corqtt-crash-"))).resolve()
        redis = stack.enter_context(contextlib.closing(Redis())) if way == "redis" else None
        flags = [*store_flags(way, directory / "store", redis), f"--storage-sync={sync}"]
        cut = Power(directory / "store", directory, random.Random(seed), syncs=power == "cut") if power else None
        run = Run(rounds, seed, crash_at, flags, cut, lags=sync != "always", **settings)
        try:
            return run.run()
        except ExitedAtStart:
            # it has that log
            raise
        except AssertionError:
            print(run.broker.log_tail(), file=sys.stderr)
            raise


def bare_command():
    """A broker that nobody is to reach."""
    return [binary(), "--shards=1", "--http=off", "--tcp=127.0.0.1:0", "--ws=off"]


def crash_at_the_beginning(way, rounds, seed):
    """Kills the broker, with a power cut, in the first moments of a new store, twice; it opens after that. Nothing if so."""
    chosen = random.Random(seed)
    with tempfile.TemporaryDirectory(prefix="corqtt-crash-") as made:
        directory = Path(made).resolve()
        power = Power(directory / "store", directory, chosen)
        command = [*bare_command(), *store_flags(way, power.root)]
        for _ in range(rounds):
            shutil.rmtree(power.root, ignore_errors=True)
            for _ in range(2):
                power.prepare()
                env = {**os.environ, **power.env}
                broker = subprocess.Popen(command, cwd=directory, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    broker.wait(chosen.uniform(0, 0.1))
                    return broker.communicate()[0].decode()
                broker.kill()
                broker.communicate()
                power.cut()
            SpawnedBroker(shards=1, arguments=store_flags(way, power.root)).stop()
    return ""


def step_of(text):
    """What `--crash-at` takes."""
    name, _, passes = text.partition(":")
    if text != "each" and (name not in STEPS | LONG_STEPS or (passes and not passes.isdigit())):
        raise argparse.ArgumentTypeError(f"no such step: {text}")
    return text


def main():
    parser = argparse.ArgumentParser(prog="scripts/crash.sh", description=__doc__.splitlines()[0])
    parser.add_argument("--store", action="append", choices=("redb", "fjall", "redis", "memory"), help="redb and fjall, unless named")
    parser.add_argument("--rounds", type=int, default=200, help="kills in each run (200)")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randint(1, 1 << 30), help="repeats a run (random)")
    parser.add_argument(
        "--crash-at",
        action="append",
        type=step_of,
        metavar="STEP[:N]",
        help=f"ends the process there, the Nth time at the latest, instead of at a random instant: each, {', '.join(STEPS | LONG_STEPS)}",
    )
    parser.add_argument("--power", choices=("cut", "lies"), help="cut: what was not synced is dropped or torn; lies: syncs do nothing")
    parser.add_argument("--sync", default="always", help="storage-sync: what is lost then is counted, and fails")
    parser.add_argument("--reject", action="store_true", help="small queues: what they refuse may be missing, what is acknowledged not")
    parser.add_argument("--small-pages", action="store_true", help="pages of a few messages, so that every queue is paged")
    parser.add_argument("--outage", type=float, metavar="SECONDS", help="takes redis away for so long instead of killing the broker")
    parser.add_argument("--table", action="store_true", help="a few kills for each cell of the table in docs/delivery-guarantees.md")
    parser.add_argument("--patience", type=float, default=DRAIN_SECONDS, metavar="SECONDS", help="how long nothing may come at the end (60)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    asked = parser.parse_args()
    if asked.table:
        from durability.crash.table import check_table

        print(f"--seed={asked.seed}", flush=True)
        sys.exit(not check_table(asked.seed))
    if asked.outage:
        from durability.crash.outage import outage

        result, figures = outage(asked.outage)
        print(json.dumps({**vars(result), **figures}, indent=1))
        sys.exit(not result.is_clean() or bool(figures["clean_faults"]))
    steps = list(STEPS | LONG_STEPS) if asked.crash_at == ["each"] else asked.crash_at or [None]
    print(f"--seed={asked.seed}", flush=True)
    rows, clean = [], True
    settings = {"rejects": asked.reject, "small_pages": asked.small_pages, "drain_seconds": asked.patience}
    for way in asked.store or ("redb", "fjall"):
        for step in steps:
            result = crash(way, asked.rounds, asked.seed, step, asked.power, asked.sync, **settings)
            clean &= result.is_clean()
            rows.append({"store": way, "crash_at": step, "power": asked.power, "sync": asked.sync, **vars(result)})
            line = " ".join(f"{key} {value}" for key, value in vars(result).items() if key != "examples")
            print(f"{way} {step or 'random'}: {line} {'' if result.is_clean() else result.examples}", flush=True)
            if asked.json:
                asked.json.write_text(json.dumps({"seed": asked.seed, "runs": rows}, indent=1) + "\n")
    sys.exit(not clean)


if __name__ == "__main__":
    os.environ.setdefault("CORQTT_TEST_SHARDS", "1")
    main()
