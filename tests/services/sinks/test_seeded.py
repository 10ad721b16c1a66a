# SPDX-License-Identifier: Apache-2.0
"""Databases that misbehave by a seed, and bad messages between the good ones. One broker runs two sinks for each seed of a batch.

PostgreSQL is real, and a trigger plays the seed's spells. InfluxDB is played by a server that writes in part, as the real one does.
"""

import contextlib
import random
import re
import time

import pytest

from harness import V5, wire
from harness.bridges.moods import Moods
from harness.outputs.sinks import LETTERS
from harness.servers.databases import LOGIN
from harness.servers.receiver import HANG_UP, LATE, TWICE
from harness.servers.sink_databases import Version2
from harness.waiting import until

SEEDS, BATCH = 500, 25
SECONDS, STEP_SECONDS = 7, 0.2
REFUSALS = {400: "not_null_violation", 413: "program_limit_exceeded", 422: "raise_exception"}
PASSING = {401: "insufficient_privilege", 429: "too_many_connections", 500: "deadlock_detected", 503: "disk_full"}
TRIGGER = """
CREATE TABLE {0}.spells (begins timestamptz, ends timestamptz, action text, share float8);
GRANT SELECT ON {0}.spells TO {1};
CREATE FUNCTION {0}.play() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE found text := (SELECT action FROM {0}.spells WHERE now() BETWEEN begins AND ends AND random() < share LIMIT 1);
BEGIN
  IF found = 'late' THEN PERFORM pg_sleep(1.5);
  ELSIF found = 'gone' THEN PERFORM pg_terminate_backend(pg_backend_pid());
  ELSIF found IS NOT NULL THEN RAISE USING ERRCODE = found;
  END IF;
  RETURN NEW;
END $$;
CREATE TRIGGER play BEFORE INSERT ON {0}.readings FOR EACH ROW EXECUTE FUNCTION {0}.play();
"""


class Case:
    """A bad message is a negative number. A spell of refusals is a broken table, so it meets every message."""

    def __init__(self, stack, seed, table):
        self.name, self.table, self.draw = f"s{seed}", table, random.Random(seed)
        self.moods, self.bad_share = Moods(seed, SECONDS, 3, is_http=True), self.draw.choice((0, 0.05, 0.3, 0.9))
        self.sent, self.points, self.began = [], set(), None
        self.cloud = stack.enter_context(contextlib.closing(Version2()))
        self.cloud.answer = self.answer
        table.server.sql(TRIGGER.format(table.schema, LOGIN))

    def __repr__(self):
        return f"{self.name}, with {self.moods.spells}"

    def sinks(self):
        keys = {"topics": [f"{self.name}/#"], "timeout": "1s"}
        return [
            self.table.sink({"n": "payload"}, name=f"{self.name}-rows", **keys),
            self.cloud.sink(name=f"{self.name}-points", **keys),
        ]

    def share(self, spell):
        return 1 if spell.action in REFUSALS else spell.share

    def start(self):
        """Returns the statements that begin PostgreSQL's spells."""
        self.began, names = time.monotonic(), REFUSALS | PASSING | {LATE: "late", HANG_UP: "gone"}
        return "".join(
            f"INSERT INTO {self.table.schema}.spells VALUES (now() + '{of.begins:f} s', now() + '{of.ends:f} s',"
            f"'{names[of.action]}', {self.share(of)});"
            for of in self.moods.spells
            if of.action in names
        )

    def answer(self, lines):
        now = time.monotonic() - (self.began or float("inf"))
        spells = (of for of in self.moods.spells if of.begins <= now < of.ends and random.random() < self.share(of))
        action = next((of.action for of in spells if of.action not in (None, TWICE)), None)
        if isinstance(action, int):
            return action, "out of order", {}
        numbers = [int(number) for number in re.findall(rb"value=(-?\d+)", lines)]
        self.points.update(number for number in numbers if number > 0)
        if action == LATE:
            time.sleep(1.5)
        if action:
            return None, None, {}
        return (self.draw.choice((201, 400, 422)), "some were dropped", {}) if min(numbers, default=0) < 0 else (204, None, {})

    def publish(self, publisher, count, *, is_good=False):
        for _ in range(count):
            self.sent.append((len(self.sent) + 1) * (1 if is_good or self.draw.random() >= self.bad_share else -1))
            publisher.publish(f"{self.name}/{len(self.sent) % 3}", b"%d" % self.sent[-1], qos=1)

    def check(self, site):
        # a good message that has met two spells of refusals comes back only by command
        for kind in ("rows", "points"):
            site.resend_all(source=f"sink/{self.name}-{kind}")
        good, bad = sorted(number for number in self.sent if number > 0), {number for number in self.sent if number < 0}
        assert sorted(row["n"] for row in self.table.rows()) == good, self
        assert sorted(self.points) == good, self
        for kind in ("rows", "points"):
            letters = site.api.get(f"{LETTERS}/messages", source=f"sink/{self.name}-{kind}", page_size=1000)["items"]
            assert {int(letter["payload"]) for letter in letters} == bad, (kind, self)


@pytest.mark.parametrize("first", [pytest.param(first, marks=[pytest.mark.full] * bool(first)) for first in range(0, SEEDS, BATCH)])
def test_every_good_message_arrives_once_and_only_bad_ones_are_dead_letters(start, new_table, postgres, first):
    with contextlib.ExitStack() as stack:
        cases = [Case(stack, seed, new_table("n int CHECK (n > 0)")) for seed in range(first, first + BATCH)]
        site = start(*(sink for case in cases for sink in case.sinks()))
        stack.callback(site.broker.kill)

        def reports(holds):
            return [(of["name"], of["problems"]) for of in site.api.get("/api/v1/bridges") if not holds(of)]

        until(lambda: reports(lambda of: of["state"] == "connected"), [].__eq__, "all sinks are connected", 60)
        publisher = stack.enter_context(contextlib.closing(wire.opened(site.broker, V5, keep_alive=0)[0]))
        postgres.sql("".join(case.start() for case in cases))
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            for case in cases:
                case.publish(publisher, case.draw.choice((0, 1, 1, 8)))
            time.sleep(STEP_SECONDS)
        for case in cases:
            case.publish(publisher, 1, is_good=True)

        def is_done(report):
            sent = next(case.sent for case in cases if report["name"].startswith(f"{case.name}-"))
            return report["queued"] == 0 and report["out"]["messages"] + sum(report["out"]["skipped"].values()) >= len(sent)

        until(lambda: reports(is_done), [].__eq__, "all has arrived", 90)
        for case in cases:
            case.check(site)
