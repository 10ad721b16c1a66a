# SPDX-License-Identifier: Apache-2.0
"""The faults of a soak. Each function begins one, lets it last, and ends it. It runs in a thread of its own."""

import contextlib
import enum
import itertools
import math
import os
import re
import shutil
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass

from harness.broker import binary
from harness.faults.damage import HARMS, harm

# a store takes messages again within this time after its disk has room
FULL_LINGERS_SECONDS = 10


class Trait(enum.Flag):
    """What decides which faults may overlap."""

    # ends, pauses or signals the process of its node, or of all nodes
    PROCESS = enum.auto()
    ALL_PROCESSES = enum.auto()
    # writes to its node's disk
    DISK = enum.auto()
    NETWORK = enum.auto()
    CLOCK = enum.auto()
    # takes a copy of some stores away for good, so all copies are complete before
    DESTROYS = enum.auto()
    # its runbook wants all other nodes up
    NEEDS_ALL = enum.auto()
    # takes no node away
    HARMLESS = enum.auto()
    # may outlast holder-timeout, if nothing else happens
    MAY_LAST = enum.auto()


@dataclass(frozen=True)
class Fault:
    play: Callable
    traits: Trait
    # the range of its seconds, if it needs another than most faults have
    span: tuple[float, float] | None = None


def kill(testbed, node, seconds, _random):
    node.kill()
    testbed.sleep(seconds)
    node.start()


def cut_power(testbed, node, seconds, _random):
    node.cut_power()
    testbed.sleep(seconds)
    node.start()


def of_all(end):
    def play(testbed, _node, seconds, random):
        nodes = random.sample(testbed.members, len(testbed.members))
        for node in nodes:
            node.should_run = False
            node.process.kill()
        for node in nodes:
            getattr(node, end)()
        for node in nodes:
            testbed.sleep(seconds / len(nodes))
            node.start()

    return play


def stop(testbed, node, seconds, _random):
    # a process that is only just starting has no handler yet
    testbed.until(lambda: node.ask("/healthz")[0], f"{node.name} listens")
    status = node.stop()
    assert status == 0, f"{node.name} exited with {status} at SIGTERM"
    testbed.sleep(seconds)
    node.start()


def pause(testbed, node, seconds, _random):
    node.process.send_signal(signal.SIGSTOP)
    testbed.sleep(seconds)
    node.process.send_signal(signal.SIGCONT)


def reload(_testbed, node, _seconds, _random):
    node.write_settings()
    node.process.send_signal(signal.SIGHUP)


def lose_disk(testbed, node, seconds, _random):
    """The node comes back empty, and replaces its namesake."""
    node.wipe()
    testbed.sleep(seconds)
    node.start()


def lose_node(testbed, node, _seconds, _random):
    """The operator removes the node once it is adopted, and adds a new one."""
    node.wipe()
    others = itertools.cycle(other for other in testbed.members if other is not node)

    def is_removed():
        other, path = next(others), f"/api/v1/node/{node.name}"
        status, answer = other.ask(path, "DELETE")
        if status == 409 and ("its store is adopted" in answer["detail"] or testbed.plan.replicas == 1):
            status, _ = other.ask(path, "DELETE", force="true")
        return status in (200, 404)

    testbed.until(is_removed, f"{node.name} is adopted and removed")
    node.start()


def roll_back(testbed, node, seconds, _random):
    """As when a machine is restored from a snapshot."""
    older = node.home / "older"
    node.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, node.process.pid, os.WSTOPPED)
    shutil.copytree(node.data, older)
    node.process.send_signal(signal.SIGCONT)
    testbed.sleep(seconds)
    testbed.await_complete()
    node.wipe()
    shutil.move(older, node.data)
    node.start()


def damage(testbed, node, _seconds, random):
    """Damages one file of the node's store, copies or Raft directory, and has the scrubber find it."""
    # the buffers of events have no copies, and people edit the dashboard's users
    is_copied = re.compile(r"raft/|store/(fjall/|corqtt\.redb|replicas/)").match
    passes = set()

    def is_done():
        files = sorted(str(path.relative_to(node.data)) for path in node.data.rglob("*") if path.is_file())
        # the broker may have deleted the file meanwhile
        with contextlib.suppress(FileNotFoundError):
            testbed.note("  " + harm(node.data / random.choice([*filter(is_copied, files)]), random.choice([*HARMS]), random))
            return True
        return False

    def is_scrubbed():
        status, scrubs = node.ask("/api/v1/scrub", "POST")
        passes.update(str(each["last_pass"]) for each in (scrubs if status == 200 else ()) if each["node"] == node.name)
        # the first pass to end may have begun before the damage
        return len(passes) > 2

    testbed.until(is_done, f"a file of {node.name} is damaged")
    testbed.until(is_scrubbed, f"{node.name} has scrubbed its data")


def fill_disk(testbed, node, seconds, random):
    """Takes all free space. Half of the time it also goes on taking what the broker frees."""
    span = [time.monotonic(), math.inf]
    testbed.full_spans.append(span)
    period = random.choice((seconds, 0.2))
    with (node.disk / "filler").open("wb") as filler:
        while time.monotonic() < span[0] + seconds:
            # in halves, because the broker writes too, and an allocation that does not fit takes nothing
            while free := shutil.disk_usage(node.disk).free:
                with contextlib.suppress(OSError):
                    os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, free // 2)
            if period < seconds:
                node.starved_at = time.monotonic()
            testbed.sleep(period)
    (node.disk / "filler").unlink()
    span[1] = time.monotonic() + FULL_LINGERS_SECONDS


def hang_disk(testbed, node, seconds, _random):
    node.stall_file.touch()
    testbed.sleep(seconds)
    node.stall_file.unlink()


def jump_clock(testbed, node, seconds, random):
    offset = random.choice((-1, 1)) * random.choice((2, 30, 3600))
    testbed.note(f"  the clock of {node.name} is off by {offset} s")
    node.set_clock(offset)
    testbed.sleep(max(seconds, 2))
    node.set_clock(0)


def add_node(testbed, _node, _seconds, _random):
    next(node for node in testbed.nodes if not node.is_member).start()


def remove_node(testbed, node, _seconds, _random):
    node.should_run = False
    testbed.until(lambda: node.ask(f"/api/v1/node/{node.name}", "DELETE", leave="true")[0] == 200, f"{node.name} begins to leave")
    assert node.await_exit() == 0, f"{node.name} could not leave"
    node.is_member = False
    node.wipe()


def upgrade(testbed, _node, _seconds, random):
    """A rolling restart by the runbook."""
    for node in testbed.nodes[: testbed.services_place]:
        node.program = binary()
    for node in random.sample(testbed.members, len(testbed.members)):
        stop(testbed, node, 0, random)
        testbed.await_complete()
        testbed.sleep(2)


def partition(directions, percent=100):
    """`directions` gives (sender, receiver) for the fault's own place and the other members' places, which are shuffled."""

    def play(testbed, node, seconds, random):
        others = [place for place in testbed.places if place != node.place]
        random.shuffle(others)
        cut = list(directions(node.place, others))
        testbed.note("  " + " ".join(f"{sender + 1}>{receiver + 1}" for sender, receiver in cut))
        # the node may lose its way to mosquitto and the webhook too
        for sender, receiver in cut + between([node.place], [testbed.services_place]) * random.randrange(2):
            testbed.network.lose(sender, receiver, percent)
        testbed.sleep(seconds)
        testbed.network.heal()

    return Fault(play, Trait.NETWORK)


def between(some, others):
    return [*itertools.product(some, others), *itertools.product(others, some)]


def all_directions(one, others):
    return itertools.permutations([one, *others], 2)


def across_ring(one, others):
    """Each node keeps its links to two neighbours. Of three nodes, the ring is open."""
    ring = [one, *others]
    kept = {frozenset(pair) for pair in itertools.pairwise(ring + ring[:1] * (len(ring) > 3))}
    return [pair for pair in all_directions(one, others) if frozenset(pair) not in kept]


ISOLATE = partition(lambda one, others: between([one], others))
FAULTS = {
    "kill": Fault(kill, Trait.PROCESS | Trait.MAY_LAST),
    "kill-all": Fault(of_all("kill"), Trait.ALL_PROCESSES),
    "power-cut": Fault(cut_power, Trait.PROCESS | Trait.DISK),
    "power-cut-all": Fault(of_all("cut_power"), Trait.ALL_PROCESSES | Trait.DISK),
    "stop": Fault(stop, Trait.PROCESS | Trait.MAY_LAST),
    "pause": Fault(pause, Trait.PROCESS | Trait.MAY_LAST),
    # outlasts a lease, but not dead-node-timeout
    "short-pause": Fault(pause, Trait.PROCESS, span=(2, 4)),
    "sighup": Fault(reload, Trait.PROCESS | Trait.HARMLESS),
    "lose-disk": Fault(lose_disk, Trait.PROCESS | Trait.DISK | Trait.DESTROYS),
    "lose-node": Fault(lose_node, Trait.PROCESS | Trait.DISK | Trait.DESTROYS),
    "roll-back": Fault(roll_back, Trait.PROCESS | Trait.DISK | Trait.DESTROYS | Trait.NEEDS_ALL),
    "damage": Fault(damage, Trait.PROCESS | Trait.DISK | Trait.DESTROYS | Trait.NEEDS_ALL),
    "full-disk": Fault(fill_disk, Trait.DISK | Trait.MAY_LAST),
    # long enough to be reported, and for the node to be declared dead
    "hung-disk": Fault(hang_disk, Trait.DISK | Trait.MAY_LAST, span=(9, 13)),
    "clock-jump": Fault(jump_clock, Trait.CLOCK | Trait.HARMLESS),
    "add-node": Fault(add_node, Trait(0)),
    "remove-node": Fault(remove_node, Trait.PROCESS | Trait.DISK | Trait.DESTROYS | Trait.NEEDS_ALL),
    "upgrade": Fault(upgrade, Trait.ALL_PROCESSES | Trait.NEEDS_ALL),
    "partition-isolate": Fault(ISOLATE.play, ISOLATE.traits | Trait.MAY_LAST),
    "partition-halves": partition(lambda one, others: between([one, *others[: len(others) // 2]], others[len(others) // 2 :])),
    "partition-link": partition(lambda one, others: between([one], others[:1])),
    "partition-one-link-left": partition(lambda one, others: between([one], others[1:])),
    "partition-bridge": partition(lambda _, others: between(others[::2], others[1::2])),
    "partition-ring": partition(across_ring),
    "partition-all": partition(all_directions),
    "partition-one-way": partition(lambda one, others: [(one, others[0])]),
    "partition-inbound": partition(lambda one, others: [(other, one) for other in others]),
    "partition-outbound": partition(lambda one, others: [(one, other) for other in others]),
    "packet-loss": partition(all_directions, percent=30),
}
