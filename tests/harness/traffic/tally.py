# SPDX-License-Identifier: Apache-2.0
"""What the clients of a crowd were promised, beside what they got.

* lost: acknowledged (PUBACK, PUBREC), and never delivered to a persistent session that wanted it, or to none of a shared group;
* qos2_doubled, qos1_doubled: delivered more than once to a session, or within a shared group. QoS 1 may be;
* qos1_uncaused: those of qos1_doubled that the fault does not explain, since they had come twice before it, were published
  a lease after it, or had been acknowledged on both sides several commits before it, among clients that change their node only when they have to;
* misordered: first delivered after a later one of the same connection of a publisher, topic and QoS. What was sent on two
  connections has no place in that order, and there is none within a group;
* wills_lost, wills_twice: at each persistent session that subscribed to them;
* connected_twice: connections that are still open, though their client id has a later one;
* sessions_lost: Session Present 0, though CONNACK had come before;
* refused: PUBACK or PUBREC with an error.

Where a node was down for `holder-timeout` sessions may start fresh, and these are counted apart, for clients that roam:

* fresh: in the place of sessions_lost;
* late: in the place of misordered;
* given_up: in the place of lost, at a fresh session: QoS 2 that the old one may have had in flight, and what was published
  before the new one had subscribed.
"""

import collections
import functools
import math

from harness.traffic.clients import acknowledged_by

BROKEN = (
    *("lost", "qos2_doubled", "qos1_uncaused", "misordered"),
    *("wills_lost", "wills_twice", "connected_twice", "sessions_lost", "refused"),
)
# a node that is cut off goes on delivering until its lease is over
LEASE_SECONDS = 2
# a subscriber's PUBACK reaches its node's store within this time and so many round trips through the stores of all nodes
PUBACK_SECONDS, PUBACK_ROUND_TRIPS = 0.5, 2
# in the details: messages for each client and finding, and lines of a client's diary
EXAMPLES, DIARY_LINES = 6, 40


class Tally:
    """`audiences` are lists of receivers who get each message once between them. `down_at`: when a fault began that outlasted
    `holder-timeout`."""

    def __init__(self, crowd, senders, audiences, down_at=None):
        self.crowd, self.audiences, self.down_at = crowd, audiences, down_at
        self.senders = {each.name: each for each in senders}
        self.counts = collections.Counter()
        self.details = []
        self.concerned = set()
        # from its beginning until all nodes were ready again
        self.fault = (-math.inf, math.inf)

    @property
    def broken(self):
        return {name: self.counts[name] for name in BROKEN if self.counts[name]}

    def missing(self, audience):
        """What is lost so far, and what may have been given up."""
        if audience[0].is_clean:
            return set(), set()
        absent = acknowledged_by(self.senders.values()).difference(*(each.arrivals for each in audience))
        missing = set(filter(audience[0].wants, absent))
        gaps = [gap for each in audience if self.may_start_fresh(each) for gap in each.gaps]
        given_up = {key for key in missing for gap in gaps if self.falls_into(key, *gap)}
        return missing - given_up, given_up

    def may_start_fresh(self, client):
        return self.down_at is not None and client.roams

    def falls_into(self, key, began, ended):
        sender = self.senders[key[0]]
        sent_at = sender.sent[key].at
        may_be_in_flight = key[1] == 2 and sent_at < self.down_at + LEASE_SECONDS
        return may_be_in_flight or (sent_at < ended and sender.acknowledged[key] > began)

    def is_complete(self):
        if not all(each.is_done for each in self.senders.values()):
            return False
        return not any(self.missing(audience)[0] for audience in self.audiences)

    def count(self):
        for sender in self.senders.values():
            self.counts.update(acked=len(sender.acknowledged), refused=sender.refused)
        for audience in self.audiences:
            lost, given_up = self.missing(audience)
            self.add("lost", audience, lost)
            self.add("given_up", audience, given_up)
            repeated = {key for key in doubled(audience) if not self.senders[key[0]].may_have_been_refused(key)}
            for qos in (1, 2):
                self.add(f"qos{qos}_doubled", audience, [key for key in repeated if key[1] == qos])
            self.add("qos1_uncaused", audience, [key for key in repeated if key[1] == 1 and self.is_uncaused(key, audience)])
            if len(audience) == 1:
                self.add("late" if self.may_start_fresh(audience[0]) else "misordered", audience, self.overtaken(audience[0]))
        for client in self.crowd.clients:
            if self.may_start_fresh(client):
                self.counts["fresh"] += client.sessions_lost
            elif client.sessions_lost:
                self.counts["sessions_lost"] += client.sessions_lost
                self.tell(client.name, "lost its session")
        for name, place in self.crowd.abandoned.values():
            self.counts["connected_twice"] += 1
            self.tell(name, f"still has a former connection to node{place + 1}")

    def is_uncaused(self, key, audience):
        sender, (began, ended) = self.senders[key[0]], self.fault
        if any(each.stay < math.inf for each in audience) or (sender.stay < math.inf and key in sender.repeated):
            return False
        came_at, again_at, *_ = sorted(moment.at for each in audience for moment in each.arrivals.get(key, ()))
        settled_at = max(came_at, sender.acknowledged.get(key, math.inf))
        return again_at < began or settled_at < self.durable_until or sender.sent[key].at > ended + LEASE_SECONDS

    @functools.cached_property
    def durable_until(self):
        """Acknowledgements from before this moment were committed when the fault began.

        It is measured in commits, which lag on a loaded machine: PUBREC means that all nodes have committed a message.
        """

        def last_committed(sender, moment):
            acknowledged = (key for key, at in sender.acknowledged.items() if key[1] == 2 and at < moment)
            return max((sender.sent[key].at for key in acknowledged), default=-math.inf)

        moment = self.fault[0]
        for _ in range(PUBACK_ROUND_TRIPS):
            moment = min(last_committed(each, moment) for each in self.senders.values() if each.stay == math.inf)
        return moment - PUBACK_SECONDS

    def count_wills(self, mortals, heirs):
        for heir in heirs:
            self.add("wills_lost", [heir], [each.will for each in mortals if each.will not in heir.arrivals])
            self.add("wills_twice", [heir], doubled([heir]))

    def overtaken(self, receiver):
        found, highest = [], {}
        for key, (first, *_) in receiver.arrivals.items():
            name, qos, number = key
            sender = self.senders[name]
            if sender.may_be_overtaken(key, first.at):
                continue
            flow = (name, qos, sender.sent[key].connection, session_of(receiver, first))
            if number < highest.get(flow, 0):
                found.append(key)
            else:
                highest[flow] = number
        return found

    def longest_pause(self, places):
        """Seconds that an acknowledgement or a delivery took at most, among clients that stayed at these nodes all the time."""

        def stayed(client):
            return client.place in places and not client.roams

        receivers = [audience[0] for audience in self.audiences if len(audience) == 1 and stayed(audience[0])]
        waits = []
        for sender in filter(stayed, self.senders.values()):
            for key, acknowledged_at in sender.acknowledged.items():
                came = [each.arrivals[key][0].at for each in receivers if key in each.arrivals]
                waits.append(max([acknowledged_at, *came]) - sender.sent[key].at)
        return max(waits, default=None)

    def add(self, finding, audience, keys):
        self.counts[finding] += len(keys)
        if not keys or finding not in BROKEN:
            return
        keys = sorted(keys)
        self.details.append(f"{finding} at {', '.join(each.name for each in audience)}: {len(keys)}, {keys[0]} to {keys[-1]}")
        self.details += [f"  {self.story(key, audience)}" for key in keys[:EXAMPLES]]
        self.concerned.update((each.name for each in audience), (key[0] for key in keys))

    def tell(self, name, what):
        self.details.append(f"{name} {what}")
        self.concerned.add(name)

    def story(self, key, audience):
        steps = []
        if sender := self.senders.get(key[0]):
            steps.append(f"sent {self.when_and_where(sender.sent[key])}{' and again' * (key in sender.repeated)}")
            if key in sender.acknowledged:
                steps.append(f"acknowledged {sender.acknowledged[key] - self.crowd.began:.3f}")
        steps += [f"to {each.name} {self.when_and_where(moment)}" for each in audience for moment in each.arrivals.get(key, ())]
        return f"{key[0]} QoS {key[1]} number {key[2]}: {', '.join(steps)}"

    def when_and_where(self, moment):
        at, place, _ = moment
        return f"{at - self.crowd.began:.3f} at node{place + 1}"

    def report(self, diary_lines=DIARY_LINES):
        """The details, and the connections of those whom they name; times are seconds since the crowd began."""
        diaries = [
            f"{client.name}: {', '.join(f'{line[2]} {self.when_and_where(line)}' for line in client.diary[:diary_lines])}"
            for client in self.crowd.clients
            if client.name in self.concerned
        ]
        return "\n".join(self.details + diaries)


def session_of(receiver, moment):
    """Each connection of a clean client is a subscriber of its own."""
    return moment.connection if receiver.is_clean else 0


def doubled(audience):
    counts = collections.Counter(
        (key, session_of(each, moment)) for each in audience for key, moments in each.arrivals.items() for moment in moments
    )
    return {key for (key, _), count in counts.items() if count > 1}
