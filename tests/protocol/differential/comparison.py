# SPDX-License-Identifier: Apache-2.0
"""Plays a scenario against mosquitto, and then holds corqtt to what mosquitto's clients got.

A step at corqtt lasts until its messages have arrived. So a slow machine delays a verdict, and does not change it.
"""

import collections
import contextlib
import copy
import itertools
from dataclasses import dataclass

from harness import V5
from protocol.differential.player import Player, Trouble
from protocol.differential.scenario import BRIEF, SHORT, Connect, Messages, Publish, Request, Subscribe
from protocol.differential.sessions import Session, Sessions

# Seconds. When they are over, fewer steps are compared, so they can be short.
MOSQUITTO_PATIENCE = 6


@dataclass
class Origin:
    """Messages of the scenario. `step` publishes them by the specification; it is None for a will that is never due."""

    messages: Messages
    client: str
    connect: Connect = None
    step: int = None


@dataclass(slots=True)
class Claim:
    """A message that a client got from mosquitto in one step, as `copies`."""

    client: str
    key: tuple
    origin: Origin
    copies: list
    # The client's session when the message was published or fetched.
    session: Session | None
    # Whether a SUBSCRIBE of that step fetched it as a retained message.
    is_fetched: bool
    # The client's subscriptions that match, and the shared ones among them with their identifiers.
    filters: list
    groups: dict
    # The clients of which one must get it: only this one, unless a group explains the message.
    members: tuple


@dataclass
class Difference:
    step: int
    clients: set
    text: str
    origin: Origin = None


class Comparison:
    """`excuses` are predicates of a claim and this comparison."""

    player = Player

    def __init__(self, steps, excuses=()):
        self.steps, self.excuses = steps, excuses
        self.origins, self.sessions_after, self.ever_members = {}, [], collections.defaultdict(dict)
        # Why mosquitto did not play to the end, if so.
        self.cut = None
        self.claims = collections.defaultdict(list)
        sessions = Sessions()
        for number, step in enumerate(steps):
            for action in step.actions:
                self._note(action)
                for messages in sessions.apply(action):
                    self.origins[self._origin_key(messages)].step = number
            self.sessions_after.append(Sessions({name: self._snapshot(session) for name, session in sessions.items()}))

    @staticmethod
    def _snapshot(session):
        session = copy.copy(session)
        session.filters, session.first_options = dict(session.filters), dict(session.first_options)
        return session

    @staticmethod
    def _origin_key(messages):
        return b"%d" % messages.number if messages.size else (messages.topics[0], messages.count)

    def _origin_of(self, key):
        topic, name = key
        return self.origins.get(name.partition(b".")[0] or (topic, 1))

    def _note(self, action):
        if isinstance(action, Publish):
            self.origins.setdefault(self._origin_key(action.messages), Origin(action.messages, action.client))
            if isinstance(action, Request):
                self._note(action.reply)
        elif isinstance(action, Connect) and action.will:
            self.origins[self._origin_key(action.will)] = Origin(action.will, action.client, action)
        elif isinstance(action, Subscribe):
            for each in action.filters:
                self.ever_members[each.text][action.client] = None

    def record(self, mosquitto):
        """Plays against mosquitto. Once that refuses or closes a client, the later steps compare nothing."""
        with contextlib.closing(self.player([mosquitto], MOSQUITTO_PATIENCE, drops_answers=True)) as self.theirs:
            try:
                for step in self.steps:
                    self._play_at_mosquitto(step)
            except Trouble as trouble:
                self.cut = f"at mosquitto, in step {self.theirs.step}, {trouble}"
        self.length = self.theirs.step if self.cut else len(self.steps)
        for client, inbox in self.theirs.inboxes.items():
            for key, deliveries in inbox.items():
                origin = self._origin_of(key)
                # A message that lives for a second may expire on any path of a loaded machine.
                if origin and origin.messages.expiry != SHORT:
                    for step, copies in itertools.groupby(deliveries, lambda each: each.step):
                        self._claim(client, key, origin, step, list(copies))

    def _play_at_mosquitto(self, step):
        self.theirs.play(step)

    def _claim(self, client, key, origin, step, copies):
        published = step if origin.step is None else min(origin.step, step)
        subscribes = any(isinstance(each, Subscribe) and each.client == client for each in self.steps[step].actions)
        is_fetched = subscribes and any(each.retain for each in copies)
        session = self.sessions_after[step if is_fetched else published].get(client)
        matching = [pair for pair in (session.filters.values() if session else ()) if pair[0].matches(key[0])]
        groups = {each.text: identifier for each, identifier in matching if each.is_shared}
        members = (client,)
        own = [each for each, _ in matching if not each.is_shared and not (each.no_local and origin.client == client)]
        if groups and not any(session.online or each.qos for each in own):
            members = tuple({name: None for text in groups for name in self.ever_members[text]})
            step = step if is_fetched else self._due_for(groups, published)
        claim = Claim(client, key, origin, copies, session, is_fetched, [each for each, _ in matching], groups, members)
        if step is not None and not any(excuse(claim, self) for excuse in self.excuses):
            self.claims[step].append(claim)

    def _due_for(self, groups, published):
        """The step by which a group has a message, whichever member a broker chose. None if that member may never return."""
        sessions = self.sessions_after[published]
        members = [name for name, session in sessions.items() if not session.filters.keys().isdisjoint(groups)]
        if any(sessions[name].online for name in members):
            return published
        away = set(members)
        for number, step in enumerate(self.steps[published + 1 :], published + 1):
            for action in step.actions:
                if isinstance(action, Connect) and action.client in away:
                    if action.clean:
                        return None
                    away.remove(action.client)
            if not away:
                return number
        return None

    def first_difference(self, nodes, awaits_messages=True):
        """Plays against corqtt. Returns None if its clients fare at least as well.

        A message that never comes costs a whole deadline. A test that expects so can do without `awaits_messages`.
        """
        with contextlib.closing(Player(nodes)) as self.ours:
            for number in range(self.length):
                try:
                    if difference := self._play(number, awaits_messages):
                        return difference
                except Trouble as trouble:
                    return Difference(number, {trouble.client}, f"{trouble}; at mosquitto it was not")
        return None

    def _play(self, number, awaits_messages):
        waiting = collections.deque(self.claims[number])

        def is_complete():
            while waiting and not self._shortfall(waiting[0]):
                waiting.popleft()
            return not (waiting and awaits_messages)

        retained = {key for key in self.theirs.retained.get(number, ()) if self._is_retained_by(number, key)}
        self.ours.play(self.steps[number], is_complete, retained)
        if unmet := [claim for claim in waiting if self._shortfall(claim)]:
            first = unmet[0]
            who = f"client {first.client}" if len(first.members) == 1 else f"the group of {', '.join(first.members)}"
            text = f"{who}: message {name_of(first.key)} {self._shortfall(first)}"
            text += f" ({len(unmet)} of the step's {len(self.claims[number])} deliveries differ)"
            return Difference(number, set(first.members), text, first.origin)
        if missing := retained - self.ours.retained.get(number, set()):
            return Difference(number, set(), f"message {name_of(min(missing))} is retained only at mosquitto")
        for action in self.steps[number].actions:
            if isinstance(action, Connect) and (number, action.client) in self.theirs.resumed - self.ours.resumed:
                return Difference(number, {action.client}, f"client {action.client} found its session only at mosquitto")
        return None

    def _is_retained_by(self, step, key):
        origin = self._origin_of(key)
        return origin.step == step and origin.messages.expiry not in (0, SHORT)

    def _shortfall(self, claim):
        """What corqtt's deliveries lack, or None. The number of copies does not count."""
        theirs = claim.copies
        since = theirs[0].step if claim.is_fetched else 0
        ours = [each for name in claim.members for each in self.ours.inboxes[name].get(claim.key, ()) if each.step >= since]
        if not ours:
            return "arrives only from mosquitto"
        published = claim.origin.messages.expiry
        for each in ours:
            if each.content[:2] != theirs[0].content[:2]:
                return f"has another payload, of {each.content[0]} bytes instead of {theirs[0].content[0]}"
            if published and (each.expiry or 0) > published:
                return f"has an expiry of {each.expiry} s, but was published with {published} s"
        if len(claim.members) > 1 or (ours[-1].version == V5) != (theirs[0].version == V5):
            # Other members and other connections differ in version, QoS and options.
            return None
        if theirs[0].content[2] and all(each.content != theirs[0].content for each in ours):
            return f"has the properties {BRIEF.repr(ours[0].content[2])} instead of {BRIEF.repr(theirs[0].content[2])}"
        if theirs[0].expiry and all(each.expiry is None for each in ours):
            return "has lost its expiry"
        wanted = {identifier for each in theirs for identifier in each.identifiers}.difference(claim.groups.values())
        if missing := wanted.difference(*(each.identifiers for each in ours)):
            return f"lacks the Subscription Identifiers {sorted(missing)}"
        if claim.groups:
            return None
        if (qos := max(each.qos for each in ours)) < max(each.qos for each in theirs):
            return f"has only QoS {qos}"
        # One PUBLISH cannot follow overlapping subscriptions that disagree on Retain As Published.
        is_ambiguous = not claim.is_fetched and len({each.retain_as_published for each in claim.filters}) > 1
        # A will can come before or after a SUBSCRIBE that follows the CONNECT of the take-over at once.
        is_ambiguous |= claim.is_fetched and claim.origin.connect is not None and claim.origin.step == since
        if not is_ambiguous and {each.retain for each in ours}.isdisjoint(each.retain for each in theirs):
            return f"has RETAIN {ours[0].retain:d}"
        return None

    def describe(self, difference):
        """The difference, and the steps up to it in which its clients connect, subscribe or leave, or its message is sent."""
        origin = difference.origin
        lines = [f"step {difference.step}: {difference.text}"]
        for number, step in enumerate(self.steps[: difference.step + 1]):
            is_about = any(each.client in difference.clients and not isinstance(each, Publish) for each in step.actions)
            is_source = origin and (number == origin.step or origin.connect in step.actions)
            if is_about or is_source or number == difference.step:
                lines.append(f"{number:4}  {step}")
        return "\n".join(lines)


def name_of(key):
    return f"{key[1].decode() or '(empty)'} on {BRIEF.repr(key[0])}"
