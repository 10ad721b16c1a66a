# SPDX-License-Identifier: Apache-2.0
"""Remotes and receivers that misbehave by a seed. One broker runs a bridge and a webhook for each seed of a batch."""

import collections
import contextlib
import json
import time

import pytest
import yaml

from harness import V5, V311, Deadline, wire
from harness.bridges.brokers import bridge, rule
from harness.bridges.moods import Moods
from harness.bridges.unruly import CLOSE, IGNORE, REFUSE, Remote
from harness.broker import SpawnedBroker
from harness.login import first_login
from harness.problems import findings, letters
from harness.servers.receiver import Receiver
from harness.waiting import await_fact

SEEDS, BATCH = 500, 25
SECONDS, STEP_SECONDS = 7, 0.2
# with `ack-timeout` and `timeout` of 1 s
SILENT_STALL_SECONDS = 4


class Course:
    """One way that messages take. `arrived` returns their payloads in the order of arrival."""

    def __init__(self, subject, source, moods, arrived):
        self.subject, self.source, self.moods, self.arrived = subject, source, moods, arrived
        self.sent, self.lettered = [], []
        self._count, self._calm_since = 0, time.monotonic()

    def __repr__(self):
        return f"{self.subject}, with {self.moods.spells}"

    def missing(self):
        return sorted(set(self.sent) - set(self.arrived()) - set(self.lettered))

    def watch(self, subjects):
        """Fails if messages stand still while nothing says so."""
        count = len(self.arrived())
        if self.subject in subjects or count != self._count or not self.missing():
            self._count, self._calm_since = count, time.monotonic()
        assert time.monotonic() - self._calm_since < SILENT_STALL_SECONDS, f"{self} stalls in silence at {self.missing()[:3]}"

    def check(self, *, keeps_order, once):
        arrived = self.arrived()
        for qos in (b"1", b"2"):
            own = [payload for payload in arrived if payload[:1] == qos]
            firsts = list(dict.fromkeys(own))
            assert not keeps_order or firsts == sorted(firsts), f"{self} reorders: {firsts}"
            assert not (once and qos == b"2") or firsts == own, f"{self} repeats: {own}"


class Case:
    def __init__(self, stack, seed, received):
        self.name, self._number = f"s{seed}", 0
        moods, http_moods = Moods(seed, SECONDS, 3), Moods(seed, SECONDS, 2, is_http=True)
        self.remote = stack.enter_context(contextlib.closing(Remote((V5, V311)[seed % 2], moods.of_packet)))
        self.receiver = stack.enter_context(contextlib.closing(Receiver().open()))
        self.receiver.answer, self._batch = http_moods.of_request, (1, 1, 10)[seed % 3]
        subject, source = f"the bridge {self.name}", f"bridge/{self.name}"
        self.outbound = Course(subject, source, moods, lambda: [of.payload for of in self.remote.messages if of.topic[:3] == "up/"])
        self.inbound = Course(subject, source, moods, lambda: received[f"down/{self.name}"])
        self.events = Course(f"the webhook {self.name}", f"webhook/{self.name}", http_moods, self._event_payloads)
        self.courses = (self.outbound, self.inbound, self.events)

    def _event_payloads(self):
        return [event["payload"].encode() for event in self.receiver.events]

    def bridge(self):
        rules = rule(f"up/{self.name}/#", "out", 2), rule(f"down/{self.name}", "in", 2)
        keys = {"name": self.name, "client_id": self.name, "ack_timeout": "1s", "keepalive": "1s"}
        return bridge(self.remote.bridge_port, *rules, version=self.remote.version, **keys)

    def webhook(self):
        selection = {"events": ["message.publish"], "topics": [f"up/{self.name}/#"]}
        return self.receiver.webhook(name=self.name, timeout=1, batch=self._batch, **selection)

    def publish(self, publishers):
        self._number += 1
        qos = 1 + self._number % 2
        payload = b"%d %04d" % (qos, self._number)
        assert publishers[qos].publish(f"up/{self.name}/{qos}", payload, qos=qos).reason < 0x80
        self.remote.publish(f"down/{self.name}", payload, qos)
        for course in self.courses:
            course.sent.append(payload)

    def read_letters(self, admin):
        self.outbound.lettered = [letter["bytes"] for letter in letters(admin, self.outbound.source)]
        self.events.lettered = [json.loads(letter["bytes"])["payload"].encode() for letter in letters(admin, self.events.source)]

    def check(self):
        # a message that is refused, also by closing or by silence, loses its place
        spells = [of for of in self.outbound.moods.spells if of.kind not in (wire.CONNECT, wire.SUBSCRIBE, wire.PUBREL)]
        refuses = any(of.action in (REFUSE, CLOSE) or (of.kind, of.action) == (wire.PUBLISH, IGNORE) for of in spells)
        self.outbound.check(keeps_order=not refuses, once=True)
        self.inbound.check(keeps_order=True, once=True)
        self.events.check(keeps_order=not any(of.action in (400, 413, 422) for of in self.events.moods.spells), once=False)


@pytest.mark.parametrize("first", [pytest.param(first, marks=[pytest.mark.full] * bool(first)) for first in range(0, SEEDS, BATCH)])
def test_everything_arrives_or_is_a_dead_letter_and_no_stall_is_green(bed, first):
    received = collections.defaultdict(list)
    cases = [Case(bed, seed, received) for seed in range(first, first + BATCH)]
    conf = {"mqtt": {"bridges": [case.bridge() for case in cases]}, "events": {"webhooks": [case.webhook() for case in cases]}}
    site = SpawnedBroker(conf=yaml.safe_dump(conf), arguments=[f"--storage-path={bed.directory}/data"], level="info")
    bed.callback(site.kill)
    bed.brokers.append(site)
    admin, courses = first_login(site), [course for case in cases for course in case.courses]
    subscriber, *publishers = (bed.enter_context(contextlib.closing(wire.opened(site, keep_alive=0)[0])) for _ in range(3))
    subscriber.subscribe("down/#", 0)
    await_fact(lambda: not findings(site), "all bridges are connected")

    def watch():
        subscriber.send(wire.PING)
        while (packet := subscriber.receive()).kind == wire.PUBLISH:
            received[packet.topic].append(packet.payload)
        subjects = {found["subject"] for found in findings(site)}
        for course in courses:
            course.watch(subjects)
        time.sleep(STEP_SECONDS)

    for course in courses:
        course.moods.start()
    end = time.monotonic() + SECONDS
    while time.monotonic() < end:
        for case in cases:
            case.publish(dict(enumerate(publishers, 1)))
        watch()
    for course in courses:
        course.moods.stop()
    deadline = Deadline("", 90)
    while late := [case for case in cases if any(course.missing() for course in case.courses)]:
        deadline.what = f"all arrives: {[(course, course.missing()[:3]) for course in late[0].courses]}, {findings(site)}"
        deadline.pause()
        watch()
        for case in late:
            case.read_letters(admin)
    for case in cases:
        case.check()
    print(f"{sum(len(of.sent) for of in courses)} messages, {sum(len(of.lettered) for of in courses)} dead letters")
