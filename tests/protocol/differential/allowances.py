# SPDX-License-Identifier: Apache-2.0
"""What an operator's event may cost. Each allowance quotes docs/delivery-guarantees.md, or that page's details."""

from protocol.differential.event_generator import WILL_ROW_MAX
from protocol.differential.scenario import Connect, Crash, Drop

# Seconds by which a later connection may precede the end of the will's. A crash counts from the node's last sign of life.
LEAD_AT_A_STOP, LEAD_AT_A_CRASH = 2, 40 + 2
# by allowance, its quotation
QUOTATIONS = {}


def rests_on(quotation):
    def note(allowance):
        QUOTATIONS[allowance] = quotation
        return allowance

    return note


class Event:
    """The steps from the operator's first action to the checkpoint after it."""

    def __init__(self, comparison, first, last):
        self.comparison, self.first, self.last = comparison, first, last
        self.is_crash = isinstance(comparison.steps[first].operator, Crash)

    def __contains__(self, step):
        return step is not None and self.first <= step <= self.last

    def actions(self, kind, since):
        return [each for step in self.comparison.steps[since : self.last] for each in step.actions if isinstance(each, kind)]

    def has_caused(self, origin):
        """Whether this is the will of a connection that the event dropped."""
        return bool(origin.connect) and origin.step in self and Drop(origin.client) in self.comparison.steps[origin.step].actions

    def holds_up(self, origin):
        if not self.has_caused(origin):
            return False
        is_anonymous = not origin.connect.client_id and not origin.connect.session_expiry
        return self.is_crash or (origin.messages.size <= WILL_ROW_MAX and not is_anonymous)

    def sees_return(self, will):
        """Whether the will's client id connects again."""
        return any(each.client_id == will.connect.client_id != "" for each in self.actions(Connect, will.step))


# Wills that need not be published. Each is a predicate of a will that the event holds up.


@rests_on("Only if the client does not connect to any node within `drain-timeout`")
def is_deferred_until_the_return(will, event):
    return not event.is_crash and event.sees_return(will)


@rests_on("A will that could no longer arrive first is dropped, and counted as `will-superseded`")
def is_superseded_by_its_client(will, event):
    return event.is_crash and event.sees_return(will)


@rests_on("yields to a message that a later connection has retained on its topic")
def yields_to_a_later_connection(will, event):
    # Only sensors retain messages on the topic of a retained will, and only in the step of their CONNECT.
    connected = next(number for number, step in enumerate(event.comparison.steps) if will.connect in step.actions)
    messages = (each for each in event.comparison.retained_on(will.messages.topics[0], event.last) if not each.connect)
    later = (each for each in messages if each.step > connected or (each.step == connected and each.client != will.client))
    began = event.comparison.began
    earliest = began[will.step] - (LEAD_AT_A_CRASH if event.is_crash else LEAD_AT_A_STOP)
    return will.messages.retain and any(each.step > will.step or began[each.step + 1] >= earliest for each in later)


@rests_on("A larger will stays on the client's node and behaves as on a single broker")
def is_large_and_dies_with_its_node(will, event):
    return will.messages.size > WILL_ROW_MAX and not will.connect.session_expiry


# Messages that need not arrive. Each is a predicate of a claim on a message that is published or delivered during the event.


def is_protected(session, filters):
    return bool(session and session.connect.session_expiry and any(each.qos for each in filters))


def own_filters(claim):
    is_own = claim.origin.client == claim.client
    return [each for each in claim.filters if not each.is_shared and not (each.no_local and is_own)]


def groups_during(claim, event):
    """For each step of the event, the members of the claim's groups with their filters. Empty if no group explains the claim."""
    if not claim.groups or (own_filters(claim) and len(claim.members) == 1):
        return []
    return [
        [(session, session.filters[text][0]) for session in sessions.values() if text in session.filters]
        for text in claim.groups
        for sessions in event.comparison.sessions_after[event.first - 1 : event.last + 1]
    ]


@rests_on("QoS 0 messages and clean sessions have none of these guarantees against loss")
def is_qos_0_or_for_a_clean_session(claim, event):
    request = event.comparison.requests.get(claim.origin.messages.number)
    if not claim.origin.messages.qos or (request and not event.comparison.has_reached(request)):
        return True
    if groups := groups_during(claim, event):
        return not all(is_protected(session, [each]) for members in groups for session, each in members)
    return not is_protected(claim.session, own_filters(claim))


# Other differences.


@rests_on("QoS 1 messages can arrive twice")
def is_a_qos_1_duplicate(origin, copies, event):
    is_qos_1 = origin.messages.qos == 1 or copies[-1].qos == 1
    return is_qos_1 and origin.step <= event.last and copies[-1].step >= event.first


@rests_on("The subscriber's session has moved, and its former node [forwards the will late]")
def is_forwarded_late(will, subscriber, event):
    return event.has_caused(will) and Drop(subscriber) in event.actions(Drop, will.step)


@rests_on("By another node after `dead-node-timeout`")
def can_follow_another_will(will, other, event):
    """A will that is held up is published later than at mosquitto. It does not yield to the wills that followed it there."""
    return event.holds_up(will) and event.has_caused(other) and other.step >= will.step


UNPUBLISHED_WILLS = (
    is_deferred_until_the_return,
    is_superseded_by_its_client,
    yields_to_a_later_connection,
    is_large_and_dies_with_its_node,
)
LOST_MESSAGES = (is_qos_0_or_for_a_clean_session,)


def may_stay_unpublished(origin, event):
    return event.holds_up(origin) and any(allowance(origin, event) for allowance in UNPUBLISHED_WILLS)


def may_be_lost(claim, event):
    is_exposed = claim.copies[0].step in event or (claim.origin.step in event and not claim.is_fetched)
    return is_exposed and any(allowance(claim, event) for allowance in LOST_MESSAGES)
