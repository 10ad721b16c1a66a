# SPDX-License-Identifier: Apache-2.0
"""The scenarios with shared groups, with their sizes and goals."""

import contextlib
import time
from collections.abc import Callable
from pathlib import Path

from harness import V5
from harness.broker import Broker, cpu_ns
from harness.cluster import Cluster
from harness.traffic.crew import Crew
from harness.wire import opened, persistent

from .generator import Generator
from .members import Batching, Distant, Member
from .scenarios import SMALL_BYTES, publish, require, subscribe
from .testbed import Testbed

JOBS, MEMBERS, KEYS = 1_000_000, 20, 200
WORKERS, JOB_SECONDS, BUSY_SECONDS = 10, 0.01, 15
RAMP_SECONDS_MAX, STEADY_SECONDS = 60, 5
IDLE_GROUPS, IDLE_SECONDS = 1000, 10
# Empty segments end after ten seconds, and the store then compacts their rows.
SETTLE_SECONDS = 30


def group_drain(bed: Testbed) -> None:
    broker = bed.broker()
    queue = bed.generator(sessions=1, messages=JOBS, payload_bytes=SMALL_BYTES)
    subscribe(queue, broker)
    publish(bed, queue, broker, "filling a session's queue")
    goal = drain_rate(bed, queue, [broker], "a session's queue") / 3
    rate = group_rate(bed, broker, [broker], "the backlog")
    bed.table.goal("Drain rate of the group", f"{rate:,.0f}/s", f"at least {goal:,.0f}/s, a third of the queue's", rate >= goal)


def group_order(bed: Testbed) -> None:
    rates = {}
    for strategy in ("round-robin", "hash-client"):
        bed.set_strategy(strategy)
        broker = bed.broker(f"store-{strategy}")
        rates[strategy] = group_rate(bed, broker, [broker], f"a backlog with {strategy}", f"--publishers={KEYS}")
        broker.kill()
    rate, goal = rates["hash-client"], rates["round-robin"] / 2
    bed.table.goal("Drain rate of an ordered group", f"{rate:,.0f}/s", f"at least {goal:,.0f}/s, half of round-robin", rate >= goal)


def group_cluster(bed: Testbed) -> None:
    cluster = bed.cluster()
    goal, nodes = outbox_rate(bed, cluster) / 2, cluster.nodes
    for where, targets in (("on all nodes", nodes), ("on the other nodes", nodes[1:])):
        rate = group_rate(bed, nodes[0], targets, f"one node's backlog, members {where}")
        bed.table.goal(f"Drain rate, members {where}", f"{rate:,.0f}/s", f"at least {goal:,.0f}/s, half the outbox's", rate >= goal)


def outbox_rate(bed: Testbed, cluster: Cluster) -> float:
    generator = bed.generator(sessions=MEMBERS, messages=JOBS, payload_bytes=SMALL_BYTES)
    subscribe(generator, cluster.nodes[2])
    cluster.nodes[2].kill()
    publish(bed, generator, cluster.nodes[0], "filling an outbox")
    cluster.bring_back(2)
    cluster.await_ready(2)
    rate = drain_rate(bed, generator, cluster.nodes[2:], "an outbox")
    end_sessions(cluster.nodes[2], MEMBERS)
    return rate


def group_rate(bed: Testbed, source: Broker, targets: list[Broker], what: str, *flags: str) -> float:
    """Fills a backlog at `source` while the members are away, and drains it through `targets`."""
    end_sessions(source, MEMBERS)
    generator = bed.generator("--group", *flags, sessions=MEMBERS, messages=JOBS, payload_bytes=SMALL_BYTES)
    subscribe(generator, source)
    publish(bed, generator, source, "filling the backlog")
    return drain_rate(bed, generator, targets, what)


def end_sessions(broker: Broker, count: int) -> None:
    """Every generator has the same client ids."""
    for session in range(count):
        opened(broker, V5, f"backlog-{session}", clean=True)[0].close()


def drain_rate(bed: Testbed, generator: Generator, brokers: list[Broker], what: str) -> float:
    with bed.phase(f"draining {what}"):
        found = require(generator.step("drain", brokers))
    figure = f"{found['arrived']:,.0f} with {found['duplicates']:,.0f} duplicates in {found['seconds']:,.1f} s"
    bed.table.note(f"Drained {what}", f"{figure}, {found['per_s']:,.0f}/s")
    return found["per_s"]


def group_busy(bed: Testbed) -> None:
    nodes = bed.cluster(replicas=3).nodes
    crew = bed.enter_context(contextlib.closing(Crew(nodes)))
    seconds = max(BUSY_SECONDS * bed.asked.scale, 3)
    # all of the backlog is on the first node
    crew.scale_to_zero(1)
    crew.publish(round((seconds + 2) * WORKERS / JOB_SECONDS), via=[crew.publisher()])
    workers = [crew.hire(JOB_SECONDS) for _ in range(WORKERS)]
    began = looked = time.monotonic()
    busy_seconds, busy = 0.0, 0

    def is_over() -> bool:
        nonlocal looked, busy_seconds, busy
        now = time.monotonic()
        busy_seconds += busy * (now - looked)
        looked, busy = now, sum(bool(worker.inbox) for worker in workers)
        return now > began + seconds

    crew.until(is_over, "the time passes", seconds + 5)
    share = busy_seconds / WORKERS / (looked - began)
    figure = f"{share:.1%} of {seconds:.0f} s; each did {min(len(each.done) for each in workers):,} jobs or more"
    bed.table.goal("Ten workers of 10 ms have a job", figure, "at least 90%", share >= 0.9)


def group_windows(bed: Testbed) -> None:
    for name, kind in (("A fast member 100 ms away", Distant), ("A member that acknowledges as Telegraf does", Batching)):
        # without a release, an ordinary subscription shows what the member can take
        steady = member_with_backlog(bed, kind, bed.asked.previous, is_shared=bed.asked.previous is not None)
        goal = 0.8 * steady.rate(STEADY_SECONDS * min(bed.asked.scale * 2, 1))
        steady.close()
        member, began = member_with_backlog(bed, kind, None, is_shared=True), time.monotonic()
        # the best second counts, since the backlog may run out
        rate = 0.0
        while rate < goal and time.monotonic() < began + RAMP_SECONDS_MAX:
            rate = max(rate, member.rate(1))
        member.close()
        figure = f"{rate:,.0f}/s after {time.monotonic() - began:.0f} s"
        bed.table.goal(name, figure, f"{goal:,.0f}/s within {RAMP_SECONDS_MAX} s, 0.8 of the rate without a window", rate >= goal)


def member_with_backlog(bed: Testbed, kind: type[Member], program: Path | None, *, is_shared: bool) -> Member:
    broker = bed.broker(f"store-{time.monotonic_ns()}", program)
    generator = bed.generator(*["--group"] * is_shared, sessions=1, messages=JOBS, payload_bytes=SMALL_BYTES)
    subscribe(generator, broker)
    require(generator.step("fill", broker))
    return kind(broker, "backlog-0")


def group_idle(bed: Testbed) -> None:
    nodes = bed.cluster(replicas=3).nodes
    count = max(round(IDLE_GROUPS * bed.asked.scale), 1)

    def cpu_share() -> float:
        time.sleep(SETTLE_SECONDS)
        before, began = sum(cpu_ns(node.process.pid) for node in nodes), time.monotonic_ns()
        time.sleep(IDLE_SECONDS)
        return (sum(cpu_ns(node.process.pid) for node in nodes) - before) / (time.monotonic_ns() - began)

    # a store that has any session notes the time, which is no cost of groups
    for number, node in enumerate(nodes):
        opened(node, V5, f"member-{number}", keep_alive=0, **persistent(V5))[0].close()
    base = cpu_share()
    bed.table.note("CPU of three nodes with sessions and without groups", f"{base:.2%} of a core")
    for number, node in enumerate(nodes):
        member, _ = opened(node, V5, f"member-{number}", keep_alive=0, **persistent(V5))
        for group in range(count):
            member.subscribe(f"$share/group-{group}/jobs", 1)
        member.close()
    publisher, _ = opened(nodes[0], V5, keep_alive=0)
    publisher.publish("jobs", b"job", qos=1)
    bed.table.note(f"CPU with {count:,} groups whose job waits for a worker", f"{cpu_share():.2%} of a core")
    member, _ = opened(nodes[1], V5, "member-1", keep_alive=0, **persistent(V5))
    for _ in range(count):
        member.expect_message()
    share = cpu_share()
    goal = 1.1 * base + 0.001
    bed.table.goal(f"CPU with {count:,} idle groups", f"{share:.2%} of a core", f"at most {goal:.2%}", share <= goal)


SCENARIOS: dict[str, Callable[[Testbed], None]] = {
    each.__name__.replace("_", "-"): each
    for each in (group_drain, group_order, group_cluster, group_busy, group_windows, group_idle)
}
