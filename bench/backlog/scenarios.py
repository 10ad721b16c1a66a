# SPDX-License-Identifier: Apache-2.0
"""The scenarios of the backlog benchmark, with their sizes and goals."""

import statistics
import sys
import time
from collections.abc import Callable

from harness import V5
from harness.broker import Broker, SpawnedBroker
from harness.wire import opened, properties

from .generator import Figures, Generator, disk_bytes_per_second
from .testbed import LOG_LINES, Testbed

KB, MB, GB = 10**3, 10**6, 10**9
SMALL_BYTES = 64
KILLS = 3
# How long the whole fleet stays connected at least.
RETURN_SECONDS = 10
# The longest waits for the store to shrink, and for /metrics to catch up.
SHRINK_SECONDS, ROOM_SECONDS, GAUGE_SECONDS = 60, 120, 5
POLL_SECONDS = 0.25
# A store that reuses nothing is twice as large after the second fill.
REFILL_GROWTH_MAX = 1.5


def fleet(bed: Testbed) -> None:
    generator = bed.generator(sessions=10_000, messages=bed.asked.gigabytes * GB / KB, payload_bytes=KB)
    broker = bed.broker()
    subscribe(generator, broker)
    broker, empty_s, each = restart(bed, broker)
    bed.table.note("Ready after SIGKILL, empty queues", each)
    payload_bytes = publish(bed, generator, broker)["acknowledged"] * KB
    bed.table.note("Size of the store", f"{bed.store_bytes() / MB:,.0f} MB for {payload_bytes / MB:,.0f} MB of payload")
    with bed.phase("restarting"):
        broker, full_s, each = restart(bed, broker)
    goal = f"at most 3 s, and {2 * empty_s:.3f} s (twice empty)"
    bed.table.goal("Ready after SIGKILL, full queues", each, goal, full_s <= min(3, 2 * empty_s))

    with bed.phase("all returning"):
        found = generator.step("resume", broker, RETURN_SECONDS)
    if found["failures"]:
        bed.table.check("All return at once", "; ".join(found["failures"]), "no error", False)
    else:
        report_return(bed, found)
    drain(bed, generator, broker)


def report_return(bed: Testbed, found: Figures) -> None:
    figure = f"{found['last_first_message_s']:.2f} s after the first CONNECT, {found['retries']:,.0f} retries"
    bed.table.note("All have their first message", figure)
    worst_s = found["connack_to_message_max_s"]
    bed.table.goal("CONNACK to first message, worst", f"{worst_s:.3f} s", "at most 5 s", worst_s <= 5)
    delivery_ms, puback_ms = 1000 * found["pair_delivery_p99_s"], 1000 * found["pair_puback_p99_s"]
    figure = f"delivery {delivery_ms:,.1f} ms, PUBACK {puback_ms:,.1f} ms"
    bed.table.goal("p99 of an unrelated pair", figure, "below 100 ms", max(delivery_ms, puback_ms) < 100)


def fill(bed: Testbed) -> None:
    disk_rate = disk_bytes_per_second(bed.directory, 4 << 20)
    bed.table.note("The disk, 4 MiB writes with fdatasync", f"{disk_rate / MB:,.0f} MB/s")
    generator = bed.generator(sessions=2000, messages=min(3, bed.asked.gigabytes) * GB / KB, payload_bytes=KB)
    broker = bed.broker()
    subscribe(generator, broker)
    found = publish(bed, generator, broker)
    goal = min(100_000, disk_rate / 3 / KB)
    bed.table.goal("Fill rate", f"{found['per_s']:,.0f}/s", f"at least {goal:,.0f}/s", found["per_s"] >= goal)
    first, last = found["first_tenth_per_s"], found["last_tenth_per_s"]
    bed.table.goal("Last tenth", f"{last:,.0f}/s, the first {first:,.0f}/s", "at least half the first", last >= first / 2)
    drain(bed, generator, broker)


def single(bed: Testbed) -> None:
    generator = bed.generator(sessions=1, messages=20_000_000, payload_bytes=SMALL_BYTES)
    broker = bed.broker()
    subscribe(generator, broker)
    publish(bed, generator, broker)
    rate = drain(bed, generator, broker)["per_s"]
    bed.table.goal("Drain rate", f"{rate:,.0f}/s", "at least 300,000/s", rate >= 300_000)


def broadcast(bed: Testbed) -> None:
    # one publisher, so that all broadcasts have one order
    generator = bed.generator("--broadcast", "--publishers=1", sessions=2000, messages=2000, payload_bytes=KB)
    broker = bed.broker()
    subscribe(generator, broker)
    publish(bed, generator, broker)
    bed.table.note("Size of the store", f"{bed.store_bytes() / MB:,.0f} MB")
    drain(bed, generator, broker)


def clean_start(bed: Testbed) -> None:
    # each generator has its own payloads, so a message that survives Clean Start fails the drain
    old, new = (bed.generator(sessions=1, messages=10_000_000, payload_bytes=SMALL_BYTES) for _ in range(2))
    broker = bed.broker()
    subscribe(old, broker)
    publish(bed, old, broker)
    first_bytes = bed.store_bytes()
    with bed.phase("deleting"):
        began = time.monotonic()
        wire, connack = opened(broker, V5, "backlog-0", clean=True, block=properties(session_expiry=24 * 3600))
        connack_ms = 1000 * (time.monotonic() - began)
        wire.close()
        if connack.resumed:
            raise RuntimeError("the CONNACK for Clean Start has Session Present")
        bed.table.goal("CONNACK for Clean Start", f"{connack_ms:,.1f} ms", "at most 100 ms", connack_ms <= 100)
        until = began + max(SHRINK_SECONDS * bed.asked.scale, 1)
        while (left_bytes := bed.store_bytes()) > first_bytes / 4 and time.monotonic() < until:
            time.sleep(POLL_SECONDS)
    figure = f"{first_bytes / MB:,.0f} MB before Clean Start, {left_bytes / MB:,.0f} MB {time.monotonic() - began:.1f} s later"
    bed.table.note("Size of the store", figure)
    subscribe(new, broker)
    publish(bed, new, broker, "filling again")
    growth = bed.store_bytes() / first_bytes
    figure = f"{growth * first_bytes / MB:,.0f} MB, {growth:.2f} times the first"
    bed.table.goal("Size after the second fill", figure, f"at most {REFILL_GROWTH_MAX} times", growth <= REFILL_GROWTH_MAX)
    drain(bed, new, broker)


def room(bed: Testbed) -> None:
    sessions, kept = 2000, 10
    generator = bed.generator(sessions=sessions, messages=min(5, bed.asked.gigabytes) * GB / KB, payload_bytes=KB)
    broker = bed.broker()
    subscribe(generator, broker)
    session_bytes = publish(bed, generator, broker)["acknowledged"] * KB / sessions
    require(generator.step("drain", broker, sessions // 2))
    await_room(bed, "Size with half drained", session_bytes * sessions / 2)
    for session in range(sessions - kept):
        opened(broker, V5, f"backlog-{session}", clean=True)[0].close()
    await_room(bed, "Size with ten sessions left", session_bytes * kept)


def await_room(bed: Testbed, what: str, live_bytes: float) -> None:
    began, goal = time.monotonic(), 1.5 * live_bytes + 200 * MB
    while (size := bed.store_bytes()) > goal and time.monotonic() < began + ROOM_SECONDS:
        time.sleep(POLL_SECONDS)
    figure = f"{size / MB:,.0f} MB for {live_bytes / MB:,.0f} MB after {time.monotonic() - began:.0f} s"
    bed.table.goal(what, figure, f"at most {goal / MB:,.0f} MB within {ROOM_SECONDS} s", size <= goal)


def move(bed: Testbed) -> None:
    generator = bed.generator(sessions=1, messages=(1 << 30) / KB, payload_bytes=KB)
    nodes = bed.cluster().nodes
    subscribe(generator, nodes[0])
    publish(bed, generator, nodes[0])
    before = raft_term(nodes)
    with bed.phase("moving"):
        found = require(generator.step("resume", nodes[1], 0))
    figure = f"{found['last_connack_s']:.2f} s, {found['retries']:,.0f} retries"
    bed.table.goal("Session Present at another node", figure, "at most 20 s", found["last_connack_s"] <= 20)
    drain(bed, generator, nodes[1])
    after = raft_term(nodes)
    bed.table.goal("Raft term", f"{before} before the move, {after} after the drain", "unchanged", before == after)


def outbox(bed: Testbed) -> None:
    generator = bed.generator(sessions=100, messages=min(5, bed.asked.gigabytes) * GB / KB, payload_bytes=KB)
    cluster = bed.cluster()
    subscribe(generator, cluster.nodes[2])
    # at SIGTERM the node would hand sessions to its peers, and their messages would pass no outbox
    cluster.nodes[2].kill()
    source = cluster.nodes[0]
    acknowledged = publish(bed, generator, source)["acknowledged"]
    # the gauges lag behind the PUBACKs; with Redis they stay lower, because the other nodes adopt the sessions
    until = time.monotonic() + GAUGE_SECONDS
    while (messages := source.metric("corqtt_outbox_messages")) < acknowledged and time.monotonic() < until:
        time.sleep(POLL_SECONDS)
    bed.table.note("In the outbox", f"{messages:,} messages, {source.metric('corqtt_outbox_bytes') / MB:,.0f} MB")
    with bed.phase("restarting"):
        cluster.bring_back(2)
        cluster.await_ready(2)
    drain(bed, generator, cluster.nodes[2])


SCENARIOS: dict[str, Callable[[Testbed], None]] = {
    scenario.__name__.replace("_", "-"): scenario for scenario in (fleet, fill, single, broadcast, clean_start, room, move, outbox)
}


def subscribe(generator: Generator, broker: Broker) -> None:
    require(generator.step("subscribe", broker))


def publish(bed: Testbed, generator: Generator, broker: Broker, phase: str = "filling") -> Figures:
    with bed.phase(phase):
        found = generator.step("fill", broker)
    figure = f"{found['acknowledged']:,.0f} in {found['seconds']:,.1f} s, {found['per_s']:,.0f}/s"
    if found["refused"]:
        figure += f"; {found['refused']:,.0f} refused with {int(found['refusal_code']):#04x}"
    bed.table.goal("Acknowledged", figure, "none refused", not found["refused"])
    if not found["acknowledged"]:
        raise RuntimeError("the broker refused every message")
    return found


def drain(bed: Testbed, generator: Generator, broker: Broker) -> Figures:
    with bed.phase("draining"):
        found = generator.step("drain", broker)
    figure = f"{found['arrived']:,.0f} with {found['duplicates']:,.0f} duplicates; drained in {found['seconds']:,.1f} s"
    figure += f", {found['per_s']:,.0f}/s, {found['retries']:,.0f} retries"
    bed.table.check("Arrived", "; ".join([figure, *found["failures"]]), "all, in order", not found["failures"])
    if found["failures"]:
        print(broker.log_tail(LOG_LINES), file=sys.stderr)
    return found


def require(found: Figures) -> Figures:
    if found["failures"]:
        raise RuntimeError("; ".join(found["failures"]))
    return found


def restart(bed: Testbed, broker: SpawnedBroker) -> tuple[SpawnedBroker, float, str]:
    """Kills and starts the broker several times. Returns the last broker, the median time to ready, and all times as text."""
    times = []
    for _ in range(KILLS):
        broker.kill()
        began = time.monotonic()
        broker = bed.broker()
        times.append(time.monotonic() - began)
    median = statistics.median(times)
    return broker, median, f"{median:.3f} s, the median of {', '.join(f'{each:.3f}' for each in times)}"


def raft_term(nodes: list[SpawnedBroker]) -> int:
    """The highest term of any node. A cluster that has elected a leader is past term 0."""
    if term := max(node.metric("corqtt_raft_term") for node in nodes):
        return term
    raise RuntimeError("/metrics has no corqtt_raft_term")
