# SPDX-License-Identifier: Apache-2.0
"""Each acknowledged message is in the database once, whatever fails."""

import collections
import contextlib
import shutil
import signal

import pytest
import yaml

from harness import V5
from harness.backup import corqtt, operator
from harness.bridges.traffic import Publisher
from harness.cluster import running
from harness.outputs.sinks import SinkBroker, flood
from harness.ports import free_ports
from harness.servers.databases import PgBouncer, Postgres
from harness.servers.redis import store_flags
from harness.servers.relay import Relay
from harness.servers.sink_databases import Table
from harness.transport import LOOPBACK, listener
from harness.waiting import until
from harness.wire import CONNACK, PUBLISH, opened, persistent

COLUMNS, SOURCES = "topic text, value int", {"topic": "topic", "value": "payload"}


class Numbered(Publisher):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        # by number: how often it was sent again
        self.repeats = collections.Counter()

    def answer(self, packet):
        if packet.kind == CONNACK:
            self.repeats.update(self.sent - 1 - (self.sent - pid) % 65535 for pid, of in self.open.items() if of[0] >> 4 == PUBLISH)
        return super().answer(packet)


class Traffic(contextlib.AbstractContextManager):
    """At each broker, one publisher with QoS 1 and one with QoS 2."""

    def __init__(self, target, *brokers):
        self.target = target
        self.publishers = [Numbered(broker, f"plant/{at}/{qos}", qos) for at, broker in enumerate(brokers) for qos in (1, 2)]
        for publisher in self.publishers:
            publisher.start()

    def __exit__(self, *_):
        for publisher in self.publishers:
            publisher.is_over = True

    def await_sent(self, publishers=None):
        for publisher in publishers or self.publishers:
            until(lambda of=publisher: of.sent, (publisher.sent + 30).__lt__, f"{publisher.topic} goes on", 60)

    def await_rows(self):
        self.await_sent()
        until(self.target.count, (sum(each.sent for each in self.publishers)).__le__, "the rows go on", 60)

    def verify(self, site, once=()):
        """`once` are the topics and values of further messages."""
        for publisher in self.publishers:
            publisher.goes_on = False
        until(lambda: [each.topic for each in self.publishers if each.open], [].__eq__, "all is acknowledged", 60)
        allowed = dict.fromkeys(once, 1)
        for each in self.publishers:
            allowed |= {(each.topic, number): 1 + each.repeats[number] * (each.qos == 1) for number in range(each.sent)}

        def found():
            return collections.Counter((row["topic"], row["value"]) for row in self.target.rows())

        until(lambda: allowed.keys() - found().keys(), set().__eq__, "no message is missing", 60)
        site.drain()
        assert {key: count for key, count in found().items() if count > allowed.get(key, 0)} == {}
        assert site.letters() == []


@pytest.fixture
def table(tmp_path):
    with contextlib.closing(Postgres()) as server:
        yield Table(server, tmp_path, COLUMNS)


def fixed_listener():
    return [("tcp", listener("tcp") | {"address": f"{LOOPBACK}:{free_ports(1)[0]}"})]


@pytest.mark.parametrize(("store", "is_pooled"), [("fjall", False), pytest.param("redb", True, marks=pytest.mark.full)])
def test_a_killed_database_a_lost_answer_and_a_killed_broker(start, table, tmp_path, store, is_pooled):
    with contextlib.ExitStack() as stack:
        front = stack.enter_context(contextlib.closing(PgBouncer(table.server, "transaction", 2))) if is_pooled else table.server
        relay = stack.enter_context(contextlib.closing(Relay(front.port)))
        options = {"listeners": fixed_listener(), "arguments": store_flags(store, tmp_path / "store"), "shards": 4}
        site = start(table.sink(SOURCES, port=relay.port), **options)
        traffic = stack.enter_context(Traffic(table, site.broker, site.broker))
        traffic.await_rows()
        relay.unanswered = b"; COMMIT\0"
        until(site.report, lambda report: report["out"]["skipped"]["duplicate"], "the committed batch is recognised")
        for _ in range(3):
            traffic.await_rows()
            site.broker.kill()
            site = start(table.sink(SOURCES, port=relay.port), **options)
        traffic.await_rows()
        table.server.kill()
        traffic.await_sent()
        site.broker.kill()
        table.server.start()
        traffic.verify(start(table.sink(SOURCES, port=relay.port), **options))


def test_influxdb_gets_each_point_once_through_kills(start, measurement, tmp_path):
    options = {"listeners": fixed_listener(), "arguments": store_flags("fjall", tmp_path / "store")}
    site = start(measurement.sink(), **options)
    with Traffic(measurement, site.broker) as traffic:
        traffic.await_rows()
        site.broker.kill()
        site = start(measurement.sink(), **options)
        traffic.await_rows()
        measurement.server.kill()
        traffic.await_sent()
        measurement.server.start()
        traffic.verify(site)


@pytest.mark.parametrize("fault", ["lost-disk", *(pytest.param(name, marks=pytest.mark.full) for name in ("stop", "pause"))])
def test_another_node_goes_on(table, tmp_path, fault):
    more = {"sinks": [table.sink(SOURCES)], **operator().settings}
    with running(tmp_path, store="fjall", cluster={"dead-node-timeout": "6s"}, more=more) as cluster:
        place = int(SinkBroker(cluster.nodes[0]).await_connected()["node"][-1]) - 1
        runner, others = cluster.nodes[place], cluster.nodes[:place] + cluster.nodes[place + 1 :]
        with Traffic(table, *others) as traffic:
            traffic.await_rows()
            # a part of the queue is not written yet, and the batch in flight may still be committed
            with table.server.locked(table.name):
                traffic.await_sent()
                if fault == "lost-disk":
                    runner.kill()
                    shutil.rmtree(cluster.directory / str(place))
                elif fault == "stop":
                    runner.stop()
                else:
                    runner.process.send_signal(signal.SIGSTOP)
                flood(others[0], [b"%d" % number for number in range(100)], "plant/qos0", qos=0)
            traffic.await_rows()
            if fault == "pause":
                runner.process.send_signal(signal.SIGCONT)
                traffic.await_rows()
            traffic.verify(SinkBroker(others[0]), once=[("plant/qos0", number) for number in range(100)])


def test_the_queue_stays_until_every_node_has_removed_the_sink(table, tmp_path):
    def change(node, **settings):
        node.conf.write_text(yaml.safe_dump(yaml.safe_load(node.conf.read_text()) | settings))
        mark = node.log_mark()
        node.reload()
        node.await_line("limits and log level", since=mark)

    absent = table.sink(SOURCES, port=free_ports(1)[0])
    with running(tmp_path, store="fjall", more={"sinks": [absent], **operator().settings}) as cluster:
        site = SinkBroker(cluster.nodes[0])
        flood(cluster.nodes[0], [b"%d" % number for number in range(5)])
        runner = cluster.nodes[int(until(site.report, lambda report: report["queued"] == 5, "all is queued")["node"][-1]) - 1]
        # a difference shows that the nodes have compared their settings
        change(runner, sinks=[{**absent, "topics": ["plant/#", "other"]}])
        until(
            lambda: str(SinkBroker(runner).api.get("/api/v1/mqtt/stat/history")["notes"]), lambda text: "differs" in text, "a note"
        )
        change(runner, sinks=[])
        runner.await_line("keeps running until the other nodes have removed it")
        for node in cluster.nodes:
            change(node, sinks=[table.sink(SOURCES)])
        until(lambda: sorted(row["value"] for row in table.rows()), list(range(5)).__eq__, "the queued rows")
        for node in cluster.nodes:
            change(node, sinks=[])
        until(lambda: site.api.get("/api/v1/bridges"), [].__eq__, "the sink has ended")


def test_a_former_owner_cannot_commit_what_its_successor_has_written(start, table, tmp_path):
    former = start(table.sink(SOURCES, port=free_ports(1)[0]), arguments=store_flags("redb", tmp_path / "former"))
    flood(former.broker, [b"%d" % number for number in range(100)])
    former.broker.stop()
    shutil.copytree(tmp_path / "former", tmp_path / "successor")
    stall = "IF NEW.value = 99 THEN PERFORM pg_advisory_xact_lock_shared(1); END IF; RETURN NEW;"
    table.server.sql(
        f"CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {stall} END';"
        f"CREATE TRIGGER stall BEFORE INSERT ON {table.name} FOR EACH ROW EXECUTE FUNCTION stall()"
    )
    with table.server.holding("DO 'BEGIN PERFORM pg_advisory_lock(1); END'"):
        both = [start(table.sink(SOURCES), arguments=store_flags("redb", tmp_path / name)) for name in ("former", "successor")]
        until(lambda: table.server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted"), "2\n".__eq__, "both have the last row")
    for site in both:
        site.drain()
    assert sorted(row["value"] for row in table.rows()) == list(range(100))


def test_a_restored_queue_has_its_stamps(start, new_table, tmp_path):
    table = new_table()
    sink = table.sink({"value": "payload", "at": "arrived"})
    site = start(sink, arguments=store_flags("fjall", tmp_path / "store"))
    flood(site.broker, [b"1", b"2"])
    operator().back_up(site.broker, tmp_path / "backup")
    site.broker.stop()
    written, backed_up = [], table.server.sql("SELECT now()").strip()
    for name, create in (("first", f"CREATE TABLE {table.name} (value int, at timestamptz)"), ("second", "SELECT 1")):
        table.create(create)
        flags = store_flags("redb", tmp_path / name)
        corqtt("restore", tmp_path / "backup", *flags)
        site = start(sink, arguments=flags)
        site.drain()
        site.broker.stop()
        written.append(table.rows(f"value, at < '{backed_up}' AS has_time"))
    assert written == [[{"value": 1, "has_time": True}, {"value": 2, "has_time": True}]] * 2


def test_a_full_queue_on_another_shard_refuses_what_it_cannot_keep(start, new_table, tmp_path):
    table, limits = new_table(), {"mqtt": {"limits": {"queue-full": "reject", "queue-messages": 5}}}
    site = start(table.sink(SOURCES), more=limits, shards=8, arguments=store_flags("fjall", tmp_path / "store"))
    acknowledged = []
    for number in range(30):
        with contextlib.closing(opened(site.broker, V5, **persistent(V5))[0]) as client:
            if client.publish("plant/a", b"%d" % number, qos=2, retain=number % 2).reason == 0:
                acknowledged.append(number)
    table.create(f"CREATE TABLE {table.name} ({COLUMNS})")
    site.drain()
    assert [row["value"] for row in table.rows()] == acknowledged == list(range(5))


def test_ending_the_session_of_a_sink_purges_its_queue_and_loses_no_later_message(start, new_table):
    table = new_table("value bytea")
    site = start(table.sink({"value": "payload"}), shards=1)
    session = site.await_connected()["session"]
    with table.server.locked(table.name):
        flood(site.broker, [bytes(500_000)] * 30)
        site.api.delete("/api/v1/client/session", id=session)
        assert site.publish("plant/a", "last").reason == 0
    site.drain()
    assert table.rows("encode(value, 'escape')", "WHERE length(value) = 4") == [{"encode": "last"}]
    purged = site.report()["queue_dropped"]
    assert purged > 0
    assert table.count() + purged >= 31
