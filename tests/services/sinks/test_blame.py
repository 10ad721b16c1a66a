# SPDX-License-Identifier: Apache-2.0
"""Is the message bad, or the database? And databases that are slow, busy or out of reach."""

import contextlib
import socket
import time

import pytest

from harness import certificates
from harness.outputs.sinks import flood
from harness.problems import findings
from harness.servers.databases import LOGIN, Postgres
from harness.servers.redis import store_flags
from harness.servers.relay import Relay
from harness.servers.sink_databases import Table, Version2
from harness.transport import LOOPBACK
from harness.waiting import until

VALUE = {"n": "payload"}
# the table's definition, what breaks it, the server's words, and what mends it
BROKEN = {
    "trigger": (
        """CREATE TABLE {0} (n int); CREATE TABLE {0}_log (n int); GRANT INSERT ON {0}_log TO PUBLIC;
        CREATE FUNCTION {1}.note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO {0}_log VALUES (1); RETURN NEW; END';
        CREATE TRIGGER note BEFORE INSERT ON {0} FOR EACH ROW EXECUTE FUNCTION {1}.note()""",
        "ALTER TABLE {0}_log RENAME TO gone",
        "does not exist",
        "ALTER TABLE {1}.gone RENAME TO readings_log",
    ),
    "right": (
        f"CREATE TABLE {{0}} (id serial, n int); GRANT USAGE ON {{0}}_id_seq TO {LOGIN}",
        f"REVOKE USAGE ON {{0}}_id_seq FROM {LOGIN}",
        "permission denied",
        f"GRANT USAGE ON {{0}}_id_seq TO {LOGIN}",
    ),
    "serial": (
        f"CREATE TABLE {{0}} (id serial, n int); GRANT USAGE ON {{0}}_id_seq TO {LOGIN}",
        "ALTER SEQUENCE {0}_id_seq RESTART 2147483647",
        "maximum value",
        "ALTER TABLE {0} ALTER id TYPE bigint; ALTER SEQUENCE {0}_id_seq AS bigint",
    ),
    "partition": (
        "CREATE TABLE {0} (n int) PARTITION BY RANGE (n); CREATE TABLE {0}_old PARTITION OF {0} FOR VALUES FROM (0) TO (10)",
        "SELECT 1",
        "no partition",
        "CREATE TABLE {0}_new PARTITION OF {0} DEFAULT",
    ),
}


def numbers(*bounds):
    return [b"%d" % number for number in range(*bounds)]


def values(table):
    return [row["n"] for row in table.rows("n", "ORDER BY n")]


@pytest.mark.parametrize("fault", BROKEN)
def test_all_wait_while_the_table_is_at_fault(start, new_table, fault):
    table = new_table()
    create, breaks, words, mends = (text.format(table.name, table.schema) for text in BROKEN[fault])
    table.create(create)
    site = start(table.sink(VALUE))
    flood(site.broker, numbers(1))
    site.drain()
    table.server.sql(breaks)
    flood(site.broker, numbers(1, 3000))
    site.await_problem(words)
    until(lambda: str(findings(site.broker)), lambda text: words in text, "the Overview says why")
    table.server.sql(mends)
    site.drain()
    assert (values(table), site.letters()) == (list(range(3000)), [])
    until(site.report, lambda report: not report["problems"], "the problem has ended")


def test_a_missing_partition_is_the_fault_only_of_a_row_from_another_time(start, new_table):
    table, now = new_table(), int(time.time())
    partition = (
        f"CREATE TABLE {table.name}_{{0}} PARTITION OF {table.name} FOR VALUES FROM (to_timestamp({{0}})) TO (to_timestamp({{1}}))"
    )
    table.create(f"CREATE TABLE {table.name} (at timestamptz) PARTITION BY RANGE (at); {partition.format(now - 9000, now - 600)}")
    site = start(table.sink({"at": "payload as epoch-s"}))
    flood(site.broker, [*numbers(now, now + 10), b"%d" % (now - 700)])
    site.await_problem("create that partition")
    table.server.sql(partition.format(now - 600, now + 600))
    site.drain()
    assert (table.count(), site.letters()) == (11, [])
    flood(site.broker, [b"7", b"%d" % now])
    site.drain()
    assert (table.count(), [letter["payload"] for letter in site.letters()]) == (12, ["7"])


def test_a_refused_message_is_set_aside_at_once(start, new_table):
    table = new_table("n int CHECK (n >= 0)")
    site = start(table.sink(VALUE))
    flood(site.broker, [b"1", b"-1", b"no number"])
    site.drain()
    assert (values(table), sorted(letter["payload"] for letter in site.letters())) == ([1], ["-1", "no number"])
    site.broker.await_line("is kept as a dead letter")


def test_a_row_that_a_policy_forbids_is_a_dead_letter(start, new_table):
    table = new_table("n int")
    table.server.sql(f"ALTER TABLE {table.name} ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON {table.name} WITH CHECK (n > 0)")
    site = start(table.sink(VALUE))
    flood(site.broker, numbers(3))
    site.drain()
    assert (values(table), [letter["payload"] for letter in site.letters()]) == ([1, 2], ["0"])


def test_a_dead_letter_whose_commit_was_lost_gives_no_second_row(start, new_table, tmp_path):
    table, flags = new_table("n int CONSTRAINT small CHECK (n < 10)"), store_flags("fjall", tmp_path / "store")
    site = start(table.sink(VALUE), arguments=flags)
    flood(site.broker, [b"1"])
    site.drain()
    with table.server.holding(f"BEGIN; LOCK {table.schema}.corqtt_sink_progress IN SHARE MODE"):
        flood(site.broker, [b"11"])
        until(site.letters, bool, "the dead letter is stored before the commit")
        site.broker.kill()
        table.server.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{LOGIN}'")
    table.server.sql(f"ALTER TABLE {table.name} DROP CONSTRAINT small")
    site = start(table.sink(VALUE), arguments=flags)
    site.drain()
    until(site.letters, [].__eq__, "the dead letter is tried again")
    assert values(table) == [1, 11]


def test_a_passing_error_makes_no_dead_letter(start, new_table):
    table = new_table("n int")
    fail = "IF NEW.n = 1 THEN RAISE deadlock_detected; END IF; RETURN NEW;"
    table.server.sql(
        f"CREATE FUNCTION {table.schema}.fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {fail} END';"
        f"CREATE TRIGGER fail BEFORE INSERT ON {table.name} FOR EACH ROW EXECUTE FUNCTION {table.schema}.fail()"
    )
    site = start(table.sink(VALUE))
    flood(site.broker, numbers(3))
    until(site.report, lambda report: report["failures"] > 1, "it fails again")
    table.server.sql(f"DROP TRIGGER fail ON {table.name}")
    site.drain()
    assert (values(table), site.letters()) == ([0, 1, 2], [])


@pytest.fixture
def cloud():
    with contextlib.closing(Version2()) as server:
        yield server


@pytest.mark.parametrize(
    ("status", "words"),
    [
        (400, "no data written, errors encountered on line(s): line 1: column type"),
        (400, "1 out of 1 points rejected"),
        (201, "partial write has occurred, errors encountered on line(s): line 1: column type"),
        (422, "nope"),
    ],
)
def test_a_lone_bad_point_is_a_dead_letter_whatever_the_words(start, cloud, status, words):
    cloud.answer = lambda lines: (status, words, {}) if b"=true" in lines or not lines else (204, None, {})
    site = start(cloud.sink())
    for payload in ("1", "ON", "2"):
        site.publish("plant/a", payload)
    site.drain()
    assert [(letter["payload"], letter["reason"]) for letter in site.letters()] == [("ON", f"status {status}: {words}")]
    until(site.report, lambda report: report["out"]["messages"] == 2, "only the others are counted")


@pytest.mark.full
def test_a_long_run_of_bad_points_does_not_stop_a_sink(start, cloud):
    cloud.answer = lambda lines: (400, "column type", {}) if b"=true" in lines or not lines else (204, None, {})
    site = start(cloud.sink())
    flood(site.broker, [b"ON"] * 8500 + [b"1"])
    site.drain()
    assert (site.report()["out"]["messages"], site.broker.metric("corqtt_dead_letters")) == (1, 8500)


@pytest.mark.parametrize("body", [b"<html>Please log in</html>", b"OK"])
def test_a_web_page_is_no_success(start, cloud, body):
    cloud.answer = lambda _: (200, body, {})
    site = start(cloud.sink())
    flood(site.broker, numbers(5))
    assert site.await_problem("web page")["queued"] == 5


def test_retry_after_is_obeyed(start, cloud):
    site, times = start(cloud.sink()), []

    def answer(_):
        times.append(time.monotonic())
        return (429, "slow down", {"Retry-After": "3"}) if len(times) == 1 else (204, None, {})

    cloud.answer = lambda _: (204, None, {})
    site.await_connected()
    cloud.answer = answer
    flood(site.broker, numbers(5))
    site.drain()
    assert times[1] - times[0] >= 3


def test_a_batch_that_is_too_large_is_halved_for_good(start, cloud):
    sizes = []
    cloud.answer = lambda lines: (sizes.append(len(lines)), (413 if len(lines) > 20_000 else 204, None, {}))[1]
    site = start(cloud.sink())
    flood(site.broker, numbers(30_000))
    site.drain()
    assert (site.letters(), sum(size > 20_000 for size in sizes) < 15) == ([], True)


def test_a_backlog_drains_through_a_link_that_has_become_slow(start, new_table):
    table = new_table("n text")
    with contextlib.closing(Relay(table.server.port)) as relay:
        site = start(table.sink(VALUE, port=relay.port, timeout="1s"))
        flood(site.broker, [b"x" * 2000] * 5000)
        site.drain()
        relay.bytes_per_second = 250_000
        with table.server.locked(table.name):
            flood(site.broker, [b"y" * 2000] * 500)
        until(table.count, (5500).__eq__, "all rows", 60)


def test_a_batch_shrinks_past_a_large_message(start, cloud):
    cloud.answer = lambda _: (503, "starting", {})
    site = start(cloud.sink(timeout="1s", fields={"text": "payload"}))
    flood(site.broker, [b"x" * 1000] * 33 + [b"y" * 40_000])
    cloud.answer = lambda lines: (time.sleep(2 * (len(lines) > 50_000)), (204, None, {}))[1]
    site.drain()
    assert site.letters() == []


def test_the_second_host_is_used_if_the_first_is_frozen(start, new_table):
    table = new_table("n int")
    with socket.create_server((LOOPBACK, 0)) as frozen:
        host = f"{LOOPBACK}:{frozen.getsockname()[1]},{LOOPBACK}"
        site = start(table.sink(VALUE, host=host, query="?target_session_attrs=primary", timeout="2s"))
        flood(site.broker, numbers(2))
        site.drain()
    assert (values(table), site.report()["failures"]) == ([0, 1], 0)


def test_a_login_is_bound_to_its_channel_on_demand(start, tmp_path):
    authority = certificates.authority()
    with contextlib.closing(Postgres()) as server:
        server.use_certificate(authority.file("server.pem"), authority.file("server.key"))
        table = Table(server, tmp_path, "n int")
        site = start(table.sink(VALUE, query="?sslmode=require&channel_binding=require"))
        flood(site.broker, numbers(1))
        site.drain()
        assert values(table) == [0]


def test_work_on_an_old_partition_holds_up_no_row(start, new_table):
    table = new_table()
    create, _, _, mends = (text.format(table.name) for text in BROKEN["partition"])
    table.create(f"{create}; {mends}")
    site = start(table.sink(VALUE))
    with table.server.holding(f"BEGIN; CREATE INDEX ON {table.name}_old (n)"):
        flood(site.broker, [b"50"])
        until(table.count, (1).__eq__, "the row")


def test_the_table_of_progress_lies_beside_the_table_unless_it_is_on_the_search_path(start, tmp_path):
    where = "SELECT relnamespace::regnamespace FROM pg_class WHERE relname = 'corqtt_sink_progress'"
    with contextlib.closing(Postgres()) as server:
        server.sql(f"CREATE SCHEMA AUTHORIZATION {LOGIN}; GRANT CREATE ON SCHEMA public TO {LOGIN}")
        server.sql(f"CREATE TABLE public.readings (n int); GRANT INSERT ON readings TO {LOGIN}")
        sink = Table(server, tmp_path).sink(VALUE, postgresql={"table": "readings"})
        site = start(sink)
        site.await_connected()
        assert server.sql(where) == "public\n"
        site.broker.stop()
        server.sql(f"ALTER TABLE corqtt_sink_progress SET SCHEMA {LOGIN}")
        site = start(sink)
        site.publish("plant/a", "1")
        site.drain()
        assert server.sql(where) == f"{LOGIN}\n"
