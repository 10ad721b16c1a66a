# SPDX-License-Identifier: Apache-2.0
"""Publishes many delayed messages, and looks at those that wait."""

import itertools
from datetime import datetime

from harness import V5
from harness.wire import PUBACK, PUBCOMP, PUBREC, PUBREL, ack, publish

ROUTE = "/api/v1/delayed"
WAITING, PUBLISHED = "corqtt_delayed_messages", "corqtt_delayed_published_total"
DAY = 86_400
WINDOW = 200


def offer(wire, messages, qos=1):
    """Publishes (delay, topic, payload) triples, and returns the reason of each answer."""
    reasons = []
    for window in itertools.batched(messages, WINDOW, strict=False):
        numbered = enumerate(window, 1)
        wire.send(*(publish(V5, f"$delayed/{secs}/{topic}", body, qos=qos, pid=pid) for pid, (secs, topic, body) in numbered))
        answers = [wire.expect(PUBACK if qos == 1 else PUBREC) for _ in window]
        taken = [answer.pid for answer in answers if qos == 2 and answer.reason < 0x80]
        wire.send(*(ack(PUBREL, pid) for pid in taken))
        for _ in taken:
            wire.expect(PUBCOMP)
        reasons += [answer.reason for answer in answers]
    return reasons


def schedule(wire, messages, qos=1):
    """As `offer`, and none may be refused."""
    assert set(offer(wire, messages, qos)) == {0}


def total(site, metric=WAITING):
    return sum(node.metric(metric) for node in site.living)


def await_waiting(site, count):
    site.until(lambda: total(site) == count, f"{count} delayed messages wait")


def listed(site, **query):
    answer = site.api().get(ROUTE, **query)
    assert answer["complete"], answer
    return answer["items"]


def seconds_of(row):
    """The Unix time at which a listed message is due."""
    return datetime.fromisoformat(row["due_at"]).timestamp()
