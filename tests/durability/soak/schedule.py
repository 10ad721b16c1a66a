# SPDX-License-Identifier: Apache-2.0
"""Draws rounds of overlapping faults from a seed, and plays them. After each round every node has to become ready."""

import collections
import itertools
import random
import time
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import dataclass

from durability.soak.faults import FAULTS, Trait

# Seconds: below a lease or a little above; beyond dead-node-timeout; beyond holder-timeout. A round of the first two ends before
# holder-timeout, after which sessions that cannot be adopted may begin anew.
SHORT, MEDIUM, LONG = (0.2, 4), (7, 13), (35, 45)


@dataclass(frozen=True)
class Strike:
    """One fault. `victim` counts the members in the order that the round gives them."""

    name: str
    victim: int
    start: float
    seconds: float
    seed: int

    @property
    def traits(self):
        return FAULTS[self.name].traits

    def excludes(self, other):
        mine, its = self.traits, other.traits
        if mine & Trait.NEEDS_ALL and not its & Trait.HARMLESS:
            return True
        if mine & Trait.ALL_PROCESSES and (its & (Trait.PROCESS | Trait.ALL_PROCESSES) or its & mine & Trait.DISK):
            return True
        # a node that joins may miss the end of all others
        if self.name == "add-node" and (its & Trait.ALL_PROCESSES or other.name == "add-node"):
            return True
        of_one_node = Trait.PROCESS | Trait.DISK | Trait.CLOCK if self.victim == other.victim else Trait(0)
        return bool(mine & its & (Trait.NETWORK | Trait.DESTROYS | of_one_node))


@dataclass(frozen=True)
class Round:
    strikes: tuple[Strike, ...]
    # the leader of the main Raft is the first victim
    hits_leader: bool
    seed: int
    pause: float


def rounds(plan):
    """Without an end. Each fault leads a round before any does so again."""
    draw, size = random.Random(plan.seed), plan.nodes
    names = [name for name in plan.faults if name != "upgrade"]

    def is_possible(name):
        return {"add-node": size == plan.nodes, "remove-node": size > plan.nodes}.get(name, True)

    def strike(name, victim, start, span):
        if span != LONG:
            span = FAULTS[name].span or span
        return Strike(name, victim, start, draw.uniform(*span), draw.getrandbits(32))

    deck = ["upgrade"] if plan.previous else []
    while True:
        if not any(map(is_possible, deck)):
            deck += draw.sample(names, len(names))
        deck.remove(name := next(filter(is_possible, deck)))
        if FAULTS[name].traits & Trait.MAY_LAST and plan.has_long_faults and draw.random() < 0.25:
            strikes = [strike(name, 0, 0, LONG)]
        else:
            strikes = [strike(name, 0, 0, draw.choice((SHORT, MEDIUM)))]
            for other in draw.choices(names, k=draw.choice((1, 2, 3, 4))):
                # a copy is destroyed before another fault can leave a store with a single one
                start = 0 if FAULTS[other].traits & Trait.DESTROYS else draw.uniform(0, 5)
                added = strike(other, draw.randrange(size), start, draw.choice((SHORT, SHORT, MEDIUM)))
                if is_possible(other) and not any(added.excludes(each) or each.excludes(added) for each in strikes):
                    strikes.append(added)
        size += sum({"add-node": 1, "remove-node": -1}.get(each.name, 0) for each in strikes)
        yield Round(tuple(strikes), draw.random() < 0.4, draw.getrandbits(32), draw.uniform(0, 4))


def play(testbed, counts: collections.Counter):
    """Plays rounds until the plan's time is over, and counts their faults by name."""
    end = time.monotonic() + testbed.plan.seconds
    for number, drawn in enumerate(itertools.takewhile(lambda _: time.monotonic() < end, rounds(testbed.plan)), 1):
        if any(each.traits & Trait.DESTROYS or each.seconds >= LONG[0] for each in drawn.strikes):
            testbed.await_complete()
        testbed.begin_round(number)
        victims = victims_of(testbed, drawn)
        with ThreadPoolExecutor(len(drawn.strikes)) as pool:
            running = [pool.submit(strike_at, testbed, each, victims[each.victim]) for each in drawn.strikes]
            for failed in filter(lambda each: each.exception(), wait(running, return_when=FIRST_EXCEPTION).done):
                testbed.is_over.set()
                failed.result()
        counts.update(each.name for each in drawn.strikes)
        testbed.await_ready()
        testbed.note("all nodes are ready")
        testbed.sleep(drawn.pause)


def victims_of(testbed, drawn):
    victims = random.Random(drawn.seed).sample(testbed.members, len(testbed.members))
    if drawn.hits_leader:
        leader = (victims[0].ask("/readyz")[1] or {}).get("leader")
        victims.sort(key=lambda node: node.name != leader)
    return victims


def strike_at(testbed, strike, node):
    testbed.sleep(strike.start)
    testbed.note(f"{strike.name} begins at {node.name}, for {strike.seconds:.1f} s")
    FAULTS[strike.name].play(testbed, node, strike.seconds, random.Random(strike.seed))
    testbed.note(f"{strike.name} ends at {node.name}")
