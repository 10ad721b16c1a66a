# SPDX-License-Identifier: Apache-2.0
"""Holds three nodes with an operator's event to what mosquitto's clients got, and names the cause of each difference.

It goes on after a difference, so that one cause does not hide another. It ends when a client is refused or closed, or
the operator cannot go on.
"""

import collections
import contextlib
import time
from datetime import UTC, datetime

from harness import DEADLINE
from protocol.differential import allowances
from protocol.differential.comparison import Comparison, name_of
from protocol.differential.event_player import EventPlayer
from protocol.differential.player import Trouble
from protocol.differential.scenario import Checkpoint, Connect, Crash, Drain, Request, Restart

# Seconds. A CONNECT may wait for 40 s.
ANSWER_PATIENCE = DEADLINE * 2
# Seconds for a message, once the seed has failed anyway.
SHORT_PATIENCE = 2

REFUSAL = "a CONNECT is refused"
TROUBLE = "a client is closed or not answered"
UNSETTLED = "a node does not stop, start or come to rest"
OVERTAKEN = "a request overtakes its subscription"
LATE_WILL = "a late will replaces a newer message"
MISSING_WILL = "a will is missing"
UNDUE_WILL = "a will is published that is not due"
MISSING_MESSAGE = "a message is missing or changed"
DUPLICATE = "a message arrives twice"
DISORDER = "messages are out of order"
RETAINED = "the retained messages differ"
LOST_SESSION = "a session is lost"


class EventComparison(Comparison):
    """`everything` is the filter for all topics. Copies and order count for the `applications`, whose filters do not overlap."""

    player = EventPlayer

    def __init__(self, steps, excuses, everything, applications):
        super().__init__(steps, excuses)
        self.everything, self.applications = everything, applications
        # by the number of its reply
        self.requests = {each.reply.messages.number: each for step in steps for each in step.actions if isinstance(each, Request)}
        self.checkpoints = [number for number, step in enumerate(steps) if isinstance(step.operator, Checkpoint)]
        first = next(number for number, step in enumerate(steps) if isinstance(step.operator, Restart | Crash | Drain))
        self.event = allowances.Event(self, first, next(number for number in self.checkpoints if number > first))
        # by step, the monotonic time at which it began at corqtt
        self.began = []
        # by cause, its differences
        self.found = collections.defaultdict(list)

    def record(self, mosquitto):
        super().record(mosquitto)
        # Waiting for a message during the event would change its course.
        for number in range(self.event.first, self.event.last):
            self.claims[self.event.last] += self.claims.pop(number, ())

    def _play_at_mosquitto(self, step):
        super()._play_at_mosquitto(step)
        if isinstance(step.operator, Checkpoint):
            self.theirs.take_snapshot(self.everything)

    def differences(self, operator):
        """Plays against corqtt. Returns the differences by cause."""
        with contextlib.closing(EventPlayer(operator.nodes, ANSWER_PATIENCE, operator=operator)) as self.ours:
            try:
                for number in range(self.length):
                    self._compare_step(number)
            except Trouble as trouble:
                self._report(REFUSAL if "refused with CONNACK" in str(trouble) else TROUBLE, self.ours.step, trouble)
            except AssertionError as error:
                # The notes have the log of a node that did not start.
                self._report(UNSETTLED, self.ours.step, "\n".join([str(error), *getattr(error, "__notes__", ())]))
        self._compare_wills()
        for client in self.applications:
            self._compare_copies(client)
            self._compare_order(client)
        return self.found

    def _report(self, cause, step, text):
        self.found[cause].append(f"step {step}: {text}")

    @property
    def _patience(self):
        return SHORT_PATIENCE if self.found else DEADLINE

    def _compare_step(self, number):
        step = self.steps[number]
        self.began.append(time.monotonic())
        # pytest shows it if the test has failed. The broker's log has UTC too.
        print(f"{datetime.now(UTC):%H:%M:%S.%f} {number:3}  {step}")
        retained = {key for key in self.theirs.retained.get(number, ()) if self._is_retained_by(number, key)}
        self.ours.retained_patience = self._patience
        self.ours.play(step, retained=retained)
        self.ours.await_messages(lambda: not self._unmet(number), self._patience)
        for claim in self._unmet(number):
            who = f"client {claim.client}" if len(claim.members) == 1 else f"the group of {', '.join(claim.members)}"
            text = f"{who}: {self._name(claim.key)} {self._shortfall(claim)}"
            self._report(self._cause_of(claim), claim.copies[0].step, text)
        for key in retained - self.ours.retained.get(number, set()):
            self._report(RETAINED, number, f"{self._name(key)} is retained only at mosquitto")
        for action in step.actions:
            if isinstance(action, Connect) and (number, action.client) in self.theirs.resumed - self.ours.resumed:
                self._report(LOST_SESSION, number, f"client {action.client} found its session only at mosquitto")
        if number in self.checkpoints:
            self._compare_retained(number)

    def _name(self, key):
        if not key:
            return "nothing"
        origin = self._origin_of(key)
        return f"{'will' if origin.connect else 'message'} {name_of(key)} of {origin.client} (step {origin.step})"

    # what mosquitto's clients got

    def _unmet(self, number):
        return [claim for claim in self.claims[number] if self._shortfall(claim) and not self._is_allowed(claim)]

    def _is_allowed(self, claim):
        if allowances.may_stay_unpublished(claim.origin, self.event) or allowances.may_be_lost(claim, self.event):
            return True
        # What a SUBSCRIBE fetches is judged at the checkpoints, if the event can leave more than one result.
        return claim.is_fetched and len(self._may_be_retained(claim.key[0], claim.copies[0].step)) > 1

    def has_reached(self, request):
        return (request.messages.topics[0], b"%d.0" % request.messages.number) in self.ours.inboxes[request.reply.client]

    def _cause_of(self, claim):
        request = self.requests.get(claim.origin.messages.number)
        if request and request.client == claim.client and self.has_reached(request):
            return OVERTAKEN
        if claim.is_fetched and claim.key[0] in self._spoiled_topics():
            return LATE_WILL
        return MISSING_WILL if claim.origin.connect else MISSING_MESSAGE

    def _spoiled_topics(self):
        """The topics on which the last checkpoint found a will in place of mosquitto's message."""
        number = max(self.ours.snapshots, default=None)
        pairs = self._retained_mismatches(number) if number is not None else ()
        return {topic for _, topic, theirs, ours in pairs if self._is_late_will(theirs, ours)}

    # retained messages

    def retained_on(self, topic, step):
        """The origins that are retained on the topic up to that step, by the specification."""
        origins = (each for each in self.origins.values() if each.messages.retain and topic in each.messages.topics)
        return [each for each in origins if each.step is not None and each.step <= step]

    def _is_repeated(self, origin):
        """Whether a draining node has dropped the origin's connection once more than mosquitto, which repeats its messages."""
        if not self.ours.retries[origin.client]:
            return False
        return origin.connect in self.event.actions(Connect, self.event.first) if origin.connect else origin.step in self.event

    def _may_be_retained(self, topic, step):
        """The origins that can be the topic's retained message once the event has touched it. None stands for no message."""
        history = self.retained_on(topic, step)
        if not any(each.step in self.event for each in history):
            return []
        certain = [each for each in history if not allowances.may_stay_unpublished(each, self.event)]

        def can_follow(origin, other):
            is_repeated = not origin.connect and self._is_repeated(origin) and other.step in self.event
            # The clients of one step do not wait for each other.
            return other.step <= origin.step or is_repeated

        last = [each for each in history if all(can_follow(each, other) for other in certain)]
        late = [will for will in history if any(allowances.can_follow_another_will(will, each, self.event) for each in last)]
        return last + [will for will in late if will not in last] + ([] if certain else [None])

    def _agrees(self, topic, theirs, ours, step):
        if theirs == ours:
            return True
        their_origin, our_origin = (key and self._origin_of(key) for key in (theirs, ours))
        # These two are intended differences without any event: an expiry of 0, and a will that mosquitto omits.
        if their_origin and their_origin.messages.expiry == 0:
            return not ours
        if not theirs and our_origin.connect:
            return our_origin in self.retained_on(topic, step) or self._is_repeated(our_origin)
        return our_origin is not their_origin and our_origin in self._may_be_retained(topic, step)

    def _retained_mismatches(self, number):
        (theirs,) = self.theirs.snapshots[number]
        return [
            (place, topic, theirs.get(topic), ours.get(topic))
            for place, ours in enumerate(self.ours.snapshots[number])
            for topic in sorted(theirs.keys() | ours.keys())
            if not self._agrees(topic, theirs.get(topic), ours.get(topic), number)
        ]

    def _is_late_will(self, theirs, ours):
        if not (theirs and ours):
            return False
        will = self._origin_of(ours)
        return self.event.has_caused(will) and will.step < (self._origin_of(theirs).step or 0)

    def _compare_retained(self, number):
        """A node that was away catches up when it returns, so the nodes get some time to agree."""
        end = time.monotonic() + self._patience
        while True:
            first, *others = self.ours.take_snapshot(self.everything)
            mismatches = self._retained_mismatches(number)
            disputed = {topic for other in others for topic, _ in first.items() ^ other.items()}
            if not (mismatches or disputed) or time.monotonic() > end:
                break
            time.sleep(0.5)
        places = collections.defaultdict(list)
        for place, _, theirs, ours in mismatches:
            places[theirs, ours].append(place)
        for (theirs, ours), nodes in places.items():
            text = f"nodes {nodes} retain {self._name(ours)}, and mosquitto {self._name(theirs)}"
            self._report(LATE_WILL if self._is_late_will(theirs, ours) else RETAINED, number, text)
        for topic in disputed:
            self._report(RETAINED, number, f"the nodes disagree on {topic!r}")

    # what only corqtt's clients got

    def _compare_wills(self):
        for client, inbox in self.ours.inboxes.items():
            for key, (first, *_) in inbox.items():
                origin = self._origin_of(key)
                is_undue = origin and origin.connect and (origin.step is None or first.step < origin.step)
                if is_undue and not self._is_repeated(origin):
                    self._report(UNDUE_WILL, first.step, f"client {client} got {self._name(key)}")

    def _compare_copies(self, client):
        for key, deliveries in self.ours.inboxes[client].items():
            origin, copies = self._origin_of(key), [each for each in deliveries if not each.retain]
            if len(copies) < 2 or origin.step is None or self._is_repeated(origin):
                continue
            request = self.requests.get(origin.messages.number)
            is_asked_again = request and self.ours.retries[request.client]
            if not is_asked_again and not allowances.is_a_qos_1_duplicate(origin, copies, self.event):
                self._report(DUPLICATE, copies[1].step, f"client {client} got {self._name(key)} {len(copies)} times")

    def _compare_order(self, client):
        """Looks at the first copies: those of one publisher in their order, and a will before what followed it on its topic."""
        seen, last_index, newest = set(), {}, {}
        for key, delivery in self.ours.arrivals[client]:
            origin, (topic, name) = self._origin_of(key), key
            if key in seen or delivery.retain or not name or origin.step is None:
                continue
            seen.add(key)
            if not origin.connect:
                index, run = int(name.partition(b".")[2]), (topic, origin.messages.number)
                if index < last_index.get(run, 0):
                    self._report(DISORDER, delivery.step, f"client {client} got {self._name(key)} after index {last_index[run]}")
                last_index[run] = index
                if origin.messages.retain:
                    newest[topic] = key
            elif topic in newest and self._is_too_late(origin, self._origin_of(newest[topic]), client, delivery.step):
                self._report(LATE_WILL, delivery.step, f"client {client} got {self._name(key)} after {self._name(newest[topic])}")

    def _is_too_late(self, will, message, client, step):
        if not will.messages.retain or message.step <= will.step or allowances.is_forwarded_late(will, client, self.event):
            return False
        since = (each for each in self.retained_on(will.messages.topics[0], step) if each.step > message.step)
        return not any(allowances.can_follow_another_will(will, each, self.event) for each in since)
