# SPDX-License-Identifier: Apache-2.0
"""Sessions with full queues go from node to node while publishers go on, and one client id comes to all nodes in turn.

`scripts/measure.sh cluster handover` runs it; `tally.py` says what is counted.
"""

import argparse
import collections
import random
import sys
import time

from harness import V5, unique
from harness.cluster import running
from harness.sessions import TAKEN_OVER, admitted, leave, payloads_so_far
from harness.traffic.crowd import Crowd, Receiver, Sender
from harness.traffic.tally import Tally
from harness.wire import PUBLISH, opened, properties, will_of

# each session subscribes to one of the publishers; messages per second of each while sessions move
PUBLISHERS, RATE = 10, 2
# of a queue, on its way to the client when the session moves
IN_FLIGHT = 5
PATIENCE_SECONDS = 120


class Hoarder(Receiver):
    """Takes no message while it `hoards`, so that its whole queue goes with it each time."""

    hoards = True

    def greeting(self):
        limit = {"receive_maximum": IN_FLIGHT} if self.hoards else {}
        return super().greeting(block=properties(session_expiry=86_400, **limit))

    def handle(self, found):
        if not (self.hoards and found.kind == PUBLISH):
            super().handle(found)


def hop(crowd, clients, at_once):
    """Each goes to the next node. Answers the seconds from its first CONNECT there to the CONNACK that let it in."""
    waiting, moving, times = list(clients), {}, []
    while waiting or moving:
        while waiting and len(moving) < at_once:
            client = waiting.pop()
            client.come_to((client.place + 1) % 3)
            moving[client] = time.monotonic()
            client.tick(moving[client])
        has_arrived = crowd.serve(PATIENCE_SECONDS, lambda: any(each.is_live for each in moving), every=0)
        assert has_arrived, f"not let in: {[each.name for each in moving]}"
        times += [each.admitted_at - moving.pop(each) for each in list(moving) if each.is_live]
    return times


def hopping(cluster, sessions, queued, hops, at_once, rate=RATE):
    """The tally, the seconds that each hand-over took, and those of all together."""
    with Crowd(cluster, random.Random()) as crowd:
        senders = [Sender(crowd, n % 3, f"pub{n}", V5) for n in range(PUBLISHERS)]
        hoarders = [Hoarder(crowd, n % 3, f"sub{n}", V5, senders[n % PUBLISHERS].topics) for n in range(sessions)]
        tally = Tally(crowd, senders, [[each] for each in hoarders])

        def publish(count):
            for sender in senders:
                sender.rate, sender.credit = 0, count
            assert crowd.serve(PATIENCE_SECONDS, lambda: all(each.is_done for each in senders)), "publishers wait for answers"

        assert crowd.serve(PATIENCE_SECONDS, lambda: all(each.is_ready for each in crowd.clients)), "not all have subscribed"
        publish(queued)
        for sender in senders:
            sender.rate = rate
        began = time.monotonic()
        times = [seconds for _ in range(hops) for seconds in hop(crowd, hoarders, at_once)]
        took = time.monotonic() - began
        # second copies come before one more message of each QoS
        publish(2)
        for hoarder in hoarders:
            hoarder.hoards = False
            hoarder.come_to(hoarder.place)
        crowd.serve_out(PATIENCE_SECONDS, tally.is_complete)
        tally.count()
        return tally, sorted(times), took


def storm(cluster, times, clean):
    """Each connection has to close the one before it. Answers the numbers of those whose wills did not come exactly once,
    with how often they came."""
    name, topic = unique("c"), unique("t/")
    session = {"clean": True, "block": None} if clean else {}
    heir, _ = admitted(cluster.nodes[0], V5, unique("c"))
    heir.subscribe(topic, 2)
    last = None
    for number in range(times + 1):
        will = will_of(V5, topic, b"%d" % number)
        wire, connack = admitted(cluster.nodes[number % 3], V5, name, will=will, will_qos=2, **session)
        if clean:
            # it is let in before the others know of it; behind SUBACK they do, so the next one is the later one
            wire.subscribe(unique("t/"))
        if last is not None:
            assert connack.resumed != clean, f"connection {number}: {connack}"
            last.expect_refused(TAKEN_OVER)
            last.close()
        last = wire
    wills = collections.Counter()
    try:
        while len(wills) < times:
            wills[heir.expect_message().payload] += 1
    except AssertionError as silence:
        print(silence, file=sys.stderr)
    for node in cluster.nodes:
        wills.update(payloads_so_far(heir, opened(node)[0], topic, 2))
    last.expect_alive()
    leave(last)
    return {number: came for number in range(times + 1) if (came := wills[b"%d" % number]) != (number < times)}


def main():
    parser = argparse.ArgumentParser(prog="scripts/measure.sh cluster handover", description=__doc__.splitlines()[0])
    parser.add_argument("--sessions", type=int, default=1000, help="that move (1000)")
    parser.add_argument("--queued", type=int, default=100, help="messages of each at the beginning (100)")
    parser.add_argument("--hops", type=int, default=3, help="of each (3)")
    parser.add_argument("--at-once", type=int, default=20, help="hand-overs under way (20)")
    parser.add_argument("--takeovers", type=int, default=1000, help="of one client id, clean and persistent (1000)")
    parser.add_argument("--store", choices=("redb", "fjall", "memory"), default="redb")
    asked = parser.parse_args()
    with running(store=asked.store) as cluster:
        tally, times, took = hopping(cluster, asked.sessions, asked.queued, asked.hops, asked.at_once)
        if times:
            p50, p99, longest = (1000 * times[(len(times) - 1) * percent // 100] for percent in (50, 99, 100))
            print(
                f"{len(times):,} hand-overs, {asked.at_once} at once: {len(times) / took:,.0f} per second;"
                f" p50 {p50:.1f} ms, p99 {p99:.1f} ms, at most {longest:.1f} ms"
            )
        counts = ("acked", "refused", "lost", "qos2_doubled", "qos1_doubled", "misordered", "sessions_lost")
        print(", ".join(f"{name} {tally.counts[name]:,}" for name in counts), flush=True)
        holds = not tally.broken
        if not holds:
            print(tally.report(), file=sys.stderr)
        for kind in ("clean", "persistent"):
            began = time.monotonic()
            wrong = storm(cluster, asked.takeovers, clean=kind == "clean")
            holds &= not wrong
            wills = f"wills that did NOT come once: {wrong}" if wrong else "each will came once"
            print(f"{asked.takeovers:,} take-overs, {kind}, in {time.monotonic() - began:.1f} s: one stays; {wills}", flush=True)
    sys.exit(not holds)


if __name__ == "__main__":
    main()
