# SPDX-License-Identifier: Apache-2.0
"""Points in InfluxDB."""

import contextlib
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.outputs.sinks import flood
from harness.servers.databases import DATABASE
from harness.servers.sink_databases import TOKEN, Version2
from harness.waiting import until


def without_time(points):
    return [{name: value for name, value in point.items() if name != "time"} for point in points]


def test_every_member_becomes_a_field_and_no_text_changes_the_line(start, measurement):
    site = start(measurement.sink())
    document = {"a b,c=d": 21, 'q"': 'x" y=1 1\nother z=1\\', "in": {"list": [True, None, "é"]}, "time": "noon", "new\nline": 1}
    site.publish("plant/a b,c=d\\e", json.dumps(document))
    for payload in ("21", "21.5", "{}", "[" * 100 + "1" + "]" * 100, '{"ends\\\\": 1}'):
        site.publish("plant/plain", payload)
    site.publish("plant/ends\\", "1")
    site.drain()
    first = {"topic": "plant/a b,c=d\\e", "a b,c=d": 21, 'q"': 'x" y=1 1\\nother z=1\\', "in_list_0": True, "in_list_2": "é"}
    plain = [{"topic": "plant/plain", "value": value} for value in (21, 21.5)]
    assert without_time(measurement.rows()) == [first | {"payload_time": "noon", "new\\nline": 1}, *plain]
    for letter, part in zip(site.letters(), ["no field", "too deeply", "cannot write", "cannot write"], strict=True):
        assert part in letter["reason"]


def test_tags_fields_and_time_are_mapped_as_columns_are(start, measurement):
    fields = {"count": "payload.n as integer", "on": "payload.state as boolean", "version": "payload.v as string"}
    site = start(measurement.sink(tags={"room": "topic.2", "by": "publisher"}, fields=fields, time="payload.ts as epoch-s"))
    for count in (1, 2):
        site.publish("plant/hall", json.dumps({"n": count, "state": "ON", "v": 1.5, "ts": 1767323045.25, "other": 1}))
    site.publish("plant/hall", '{"n": 3}')
    site.drain()
    point = {"time": 1767323045250000000, "room": "hall", "by": "sensor", "count": 2, "on": True, "version": "1.5"}
    assert measurement.rows() == [point]
    types = {row["fieldKey"]: row["fieldType"] for row in measurement.server.sql(f"SHOW FIELD KEYS FROM {measurement.name}")}
    assert types == {"count": "integer", "on": "boolean", "version": "string"}
    assert [letter["reason"] for letter in site.letters()] == ["time: the message has none"]


def test_messages_of_one_moment_do_not_overwrite_each_other(start, measurement):
    site = start(measurement.sink(), shards=8)
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda _: flood(site.broker, [b"1"] * 2000, qos=0), range(16)))
    count = f"SELECT count(value) FROM {measurement.name}"
    until(lambda: measurement.server.sql(count), lambda rows: rows == [{"time": 0, "count": 32_000}], "all points")


def test_a_partial_write_costs_only_the_points_at_fault(start, measurement):
    site = start(measurement.sink())
    site.publish("plant/a", '{"n": -1}')
    site.drain()
    bad = [b'{"n": "warm"}', b'{"n": true, "m": 1}', b"{", b'{"n": "\xff"}']
    messages = [b'{"n": %d}' % number for number in range(6000)]
    for at, payload in enumerate(bad * 15):
        messages.insert(100 * at, payload)
    long = b'{"long": "%s"}' % (b"x" * 1_000_000)
    flood(site.broker, [*messages, long, b'{"n": 6000}'])
    site.drain()
    assert [point["n"] for point in measurement.rows()] == list(range(-1, 6001))
    parts = ["field type conflict", "field type conflict", "no JSON object", "not UTF-8"]
    site.await_reasons([*zip(bad, parts, strict=True)] * 15 + [(long, "status 413")])


class Version3:
    """Answers as the source of InfluxDB 3 Core does: it refuses a whole request at once, and names no line.

    It accepts one only at the next flush of its log. Here the good and the bad points have the same fields.
    """

    def __init__(self, flush_seconds):
        self.flush_seconds, self.lock = flush_seconds, threading.Lock()
        self.points, self.flushes = set(), set()

    def __call__(self, lines):
        if b"value=-" in lines or not lines:
            return 400, "write buffer error: parsing for line protocol failed", {}
        flush, passed = divmod(time.monotonic(), self.flush_seconds)
        time.sleep(self.flush_seconds - passed)
        with self.lock:
            self.points.update(map(int, re.findall(rb"value=(\d+)", lines)))
            self.flushes.add(flush)
        return 204, None, {}


@pytest.mark.full
def test_a_server_that_answers_once_a_second_takes_more_than_100_messages_each_time(start):
    with contextlib.closing(Version2()) as front:
        front.answer = lambda _: (503, "starting", {})
        site, server = start(front.sink()), Version3(flush_seconds=1)
        flood(site.broker, [b"-1" if number % 100 == 50 else b"%d" % number for number in range(2000)])
        front.answer = server
        site.drain()
    assert (len(server.points), len(site.letters())) == (1980, 20)
    assert len(server.flushes) < 20


def test_the_last_of_the_messages_that_are_one_point_stays_despite_refusals(start, measurement):
    site = start(measurement.sink(time="payload.t as epoch-s"))
    for documents in ([{"t": 0, "n": 0}], [{"t": 1 + n // 100, "n": "warm" if n % 100 == 50 else n} for n in range(300)]):
        flood(site.broker, [json.dumps(each).encode() for each in documents])
        site.drain()
    assert ([point["n"] for point in measurement.rows()], len(site.letters())) == ([0, 99, 199, 299], 3)


def test_a_wrong_password_and_a_missing_database_make_messages_wait(start, measurement):
    password, sink = measurement.password_file.read_text(), measurement.sink()
    measurement.password_file.write_text("wrong")
    sink["influxdb"]["database"] = measurement.name
    site = start(sink)
    site.publish("plant/a", "ON", qos=0)
    site.await_problem("401")
    measurement.password_file.write_text(password)
    site.await_problem("create the database")
    measurement.server.sql(f"CREATE DATABASE {measurement.name}")
    site.drain()
    points = measurement.server.sql(f"SELECT * FROM {measurement.name}", database=measurement.name)
    assert without_time(points) == [{"topic": "plant/a", "value": True}]


def test_the_write_api_of_version_2(start, measurement, tmp_path):
    (tmp_path / "token").write_text(f"{TOKEN}\n")
    with contextlib.closing(Version2(measurement.server)) as front:
        site = start(
            measurement.sink(port=front.port, influxdb={"bucket": DATABASE, "org": "a & b", "token-file": f"{tmp_path}/token"})
        )
        site.await_connected()
        front.obstacle = 503
        flood(site.broker, [b"1", b"ON", b"2"])
        site.await_problem("status 503")
        front.obstacle = None
        site.drain()
    assert [point["value"] for point in measurement.rows()] == [1, 2]
    assert [letter["reason"][:10] for letter in site.letters()] == ["status 422"]
