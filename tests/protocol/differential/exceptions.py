# SPDX-License-Identifier: Apache-2.0
"""The intended differences. docs/internals/details/mosquitto.md shows this list."""

from collections.abc import Callable
from dataclasses import dataclass

from protocol.differential.scenario import FAR, Connect, Filter, Messages, Publish, Step, Subscribe


@dataclass(frozen=True)
class Intended:
    """Each of the `examples` is a scenario that differs, with a part of the text that says how.

    `excuse(claim, comparison)` recognises the difference in a seed. Without one, the generator does not go that far.
    """

    corqtt: str
    reason: str
    examples: tuple
    excuse: Callable = None


def is_retained_for_a_group(claim, comparison):
    step = comparison.steps[claim.copies[0].step]
    asked = [each for action in step.actions if isinstance(action, Subscribe) for each in action.filters]
    return claim.is_fetched and len(claim.copies) <= sum(each.is_shared and each.matches(claim.key[0]) for each in asked)


def follows_replaced_options(claim, _comparison):
    for now in () if claim.is_fetched else claim.filters:
        first = claim.session.first_options[now.text]
        is_own = claim.origin.client == claim.client and now.no_local != first.no_local
        is_flagged = claim.origin.messages.retain and now.retain_as_published != first.retain_as_published
        if is_own or is_flagged:
            return True
    return False


def is_replaced_by_an_omitted_will(claim, comparison):
    if not claim.is_fetched or claim.origin.step is None:
        return False
    wills = (each for each in comparison.origins.values() if each.connect and each.messages.retain and each.step is not None)
    return any(
        will.messages.topics == claim.key[:1] and claim.origin.step < will.step <= claim.copies[0].step
        for will in wills
        if any(isinstance(action, Connect) and action.client == will.client for action in comparison.steps[will.step].actions)
    )


def has_an_expiry_of_0(claim, _comparison):
    return claim.origin.messages.expiry == 0


def outgrows_the_maximum_packet_size(claim, _comparison):
    limit = len(claim.filters) > 1 and claim.session.connect.properties.get("maximum_packet_size")
    # An identifier takes up to 5 bytes.
    return limit and not claim.is_fetched and min(each.size for each in claim.copies) + 5 * len(claim.filters) > limit


def connect(client_id="a", **settings):
    return Connect("a", client_id, **settings)


def subscribe(text="t", identifier=None, **options):
    return Subscribe("a", (Filter(text, **options),), identifier)


def publish(**settings):
    return Publish("a", Messages(1, ("t",), **{"qos": 1} | settings))


def example(text, *actions):
    return text, [each if isinstance(each, Step) else Step(each) for each in actions]


MISSING = "arrives only from mosquitto"
PERSISTENT = {"clean": False, "properties": {"session_expiry": FAR}}

EXCEPTIONS = (
    Intended(
        "A new shared subscription gets no retained messages",
        "MQTT 5.0, section 4.8.2",
        (example(MISSING, connect(), publish(retain=True), subscribe("$share/g/t")),),
        is_retained_for_a_group,
    ),
    Intended(
        "A repeated SUBSCRIBE also replaces No Local and Retain As Published",
        "MQTT-3.8.4-3",
        (
            example(MISSING, connect(), subscribe(), subscribe(no_local=True), publish()),
            example("has RETAIN 1", connect(), subscribe(), subscribe(retain_as_published=True), publish(retain=True)),
        ),
        follows_replaced_options,
    ),
    Intended(
        "A take-over of a persistent session publishes the will, which can replace a retained message",
        "MQTT 5.0, section 3.1.4",
        (
            example(
                MISSING,
                connect(will=Messages(2, ("t",), retain=True), **PERSISTENT),
                publish(retain=True),
                connect(**PERSISTENT),
                subscribe(),
            ),
        ),
        is_replaced_by_an_omitted_will,
    ),
    Intended(
        "A message with an expiry of 0 reaches only subscribers that can take it at once",
        "MQTT-3.3.2-5; mosquitto reads 0 as no expiry",
        (example(MISSING, connect(), publish(retain=True, properties={"message_expiry": 0}), subscribe()),),
        has_an_expiry_of_0,
    ),
    Intended(
        "A message is dropped if it exceeds the client's Maximum Packet Size with all its Subscription Identifiers",
        "Overlapping subscriptions share one PUBLISH",
        (
            example(
                MISSING,
                connect(properties={"maximum_packet_size": 108}),
                subscribe("t", 1),
                subscribe("+", 2),
                publish(size=100),
            ),
        ),
        outgrows_the_maximum_packet_size,
    ),
    Intended(
        "A will below `$SYS/` gets CONNACK 0x87",
        "Clients cannot publish there",
        (example("CONNACK 0x87", connect(will=Messages(1, ("$SYS/t",)))),),
    ),
    Intended(
        "Packets have at most 16 MiB, topics 128 levels, and ids of persistent sessions 65,526 bytes",
        "[Limits](../../limits.md) bound what one client costs",
        (
            example("closed", connect(), publish(size=17 << 20)),
            example("SUBSCRIBE with 0x8f", connect(), subscribe("/".join("a" * 129))),
            example("CONNACK 0x85", connect("a" * 65_527, **PERSISTENT)),
        ),
    ),
    Intended(
        "A client that reads less than 16 KiB a second can lose QoS 0 messages beyond `out-buffer`",
        "[Slow readers](../../limits.md#slow-readers) are bounded; mosquitto keeps 1,000 messages of any size",
        (),
    ),
)
EXCUSES = [each.excuse for each in EXCEPTIONS if each.excuse]
