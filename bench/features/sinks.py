# SPDX-License-Identifier: Apache-2.0
"""How fast a sink drains a backlog, beside a bare COPY and a paho script; what bad payloads cost; a long outage's memory."""

import argparse
import contextlib
import functools
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import paho.mqtt.client as paho

from harness import V311, wire
from harness.broker import TARGET, SpawnedBroker, resident_bytes
from harness.outputs.sinks import SinkBroker, flood, settings
from harness.ports import free_ports
from harness.servers.databases import DATABASE, LOGIN, Postgres
from harness.servers.redis import store_flags
from harness.servers.sink_databases import Influx, Measurement, Table
from harness.waiting import until

COLUMNS = "time timestamptz NOT NULL, sensor text NOT NULL, celsius float8 CHECK (celsius > -273), note text"
SOURCES = {"time": "arrived", "sensor": "topic.2", "celsius": "payload.value", "note": "payload.note"}
TOPIC = "plant/boiler-7/temperature"
BAD = [
    b'{"value": 2',
    b'{"value": "warm"}',
    b'{"value": 1, "note": "\\u0000"}',
    b'{"value": 1, "note": "\xff"}',
    b'{"value": -300}',
]


class Usual(Postgres):
    """With fsync, and the default buffers."""

    def command(self) -> list[str | Path]:
        return [*super().command(), "-c", "fsync=on", "-c", "shared_buffers=128MB"]


def payloads(count: int, bad: Sequence[bytes] = ()) -> list[bytes]:
    good = [b'{"value": %.2f, "note": "ok"}' % (20 + number % 997 / 100) for number in range(count)]
    for at in range(50, count * bool(bad), 100):
        good[at] = bad[at // 100 % len(bad)]
    return good


@contextlib.contextmanager
def broker(*sinks: dict, program: str | None = None, **limits: str) -> Iterator[SinkBroker]:
    with tempfile.TemporaryDirectory(dir=TARGET) as directory:
        conf = settings(*sinks, mqtt={"limits": limits})
        spawned = SpawnedBroker(conf=conf, level="info", program=program, arguments=store_flags("fjall", directory))
        try:
            yield SinkBroker(spawned)
        finally:
            spawned.kill()


def drain(site: SinkBroker, sink: dict) -> float:
    """The seconds from a working URL to an empty queue."""
    began = time.monotonic()
    site.reload(sink)
    while site.report()["queued"]:
        time.sleep(0.05)
    return time.monotonic() - began


def rate_of_sink(make_sink: Callable[..., dict], messages: list[bytes], program: str | None = None) -> float:
    with broker(make_sink(port=free_ports(1)[0]), program=program) as site:
        flood(site.broker, messages, TOPIC)
        return len(messages) / drain(site, make_sink())


def rate_of_copy(table: Table) -> float:
    file = table.server.directory / "rows"
    table.server.sql(f"COPY {table.name} TO '{file}'")
    count = table.count()
    table.server.sql(f"TRUNCATE {table.name}; CHECKPOINT")
    timed = table.server.sql(f"\\timing on\n\\copy {table.name} FROM '{file}'\n")
    return count / float(timed.split()[1]) * 1000


def rate_of_script(table: Table, messages: list[bytes]) -> float:
    """A persistent subscriber that inserts 1,000 rows at a time, through psql."""
    rows, done = [], 0
    with broker() as site, subprocess.Popen(table.server.client(DATABASE), stdin=subprocess.PIPE, text=True) as session:
        with contextlib.closing(wire.opened(site.broker, V311, "script", **wire.persistent(V311))[0]) as first:
            first.subscribe("plant/#", 1)
        flood(site.broker, messages, TOPIC)

        def on_message(client: paho.Client, _: object, message: paho.MQTTMessage) -> None:
            nonlocal done
            reading = json.loads(message.payload)
            rows.append(f"(now(), '{message.topic.split('/')[1]}', {reading['value']}, '{reading['note']}')")
            if len(rows) == 1000:
                print(f"INSERT INTO {table.name} VALUES {','.join(rows)};", file=session.stdin, flush=True)
                done += 1000
                rows.clear()
            if done == len(messages):
                client.disconnect()

        client = paho.Client(paho.CallbackAPIVersion.VERSION2, "script", clean_session=False)
        client.on_message, began = on_message, time.monotonic()
        client.connect(site.broker.host, site.broker.port)
        client.loop_forever()
        session.communicate()
        return len(messages) / (time.monotonic() - began)


def show(rounds: list[dict[str, float]], reference: str) -> None:
    medians = {name: statistics.median(each[name] for each in rounds) for name in rounds[0]}
    for name, rate in medians.items():
        print(f"{name}: {rate:,.0f} a second; {rate / medians[reference]:.2f} of {reference}", flush=True)


def postgresql(directory: Path, count: int, rounds: int) -> None:
    results = []
    with contextlib.closing(Usual()) as server:
        table = Table(server, directory, COLUMNS)

        def rate(messages: list[bytes], expected: int) -> float:
            server.sql(f"TRUNCATE {table.name}; CHECKPOINT")
            found = rate_of_sink(lambda **keys: table.sink(SOURCES, **keys), messages)
            assert table.count() == expected
            return found

        for _ in range(rounds):
            result = {"the sink": rate(payloads(count), count), "a bare COPY": rate_of_copy(table)}
            result["a paho script"] = rate_of_script(table, payloads(100_000))
            result["1 % bad"] = rate(payloads(count, BAD), count * 99 // 100)
            result["1 % against a constraint"] = rate(payloads(count, BAD[-1:]), count * 99 // 100)
            results.append(result)
    show(results, "the sink")


def paired(directory: Path, count: int, rounds: int, previous: str) -> None:
    with contextlib.closing(Usual()) as server:
        table = Table(server, directory, COLUMNS)

        def rate(program: str | None) -> float:
            server.sql(f"TRUNCATE {table.name}; CHECKPOINT")
            found = rate_of_sink(lambda **keys: table.sink(SOURCES, **keys), payloads(count), program)
            assert table.count() == count
            return found

        builds = [("the previous build", previous), ("this build", None)]
        show([{name: rate(program) for name, program in builds[:: (-1) ** turn]} for turn in range(rounds)], "the previous build")


def upsert(directory: Path, count: int, rounds: int) -> None:
    """`keep-last-by` for 20,000 devices."""
    messages = [b'{"id": %d, "time": %d, "value": 21.5}' % (number % 20_000, number) for number in range(count)]
    sources = {"id": "payload.id", "time": "payload.time", "celsius": "payload.value"}
    keys = {"unique": ["id"], "keep-last-by": "time"}
    with contextlib.closing(Usual()) as server:
        table = Table(server, directory, "id int PRIMARY KEY, time bigint, celsius float8")
        server.sql(f"GRANT SELECT, UPDATE ON {table.name} TO {LOGIN}")

        def rate() -> float:
            server.sql(f"TRUNCATE {table.name}; CHECKPOINT")
            found = rate_of_sink(lambda **more: table.sink(sources, postgresql=keys, **more), messages)
            assert table.rows("max(time) AS last") == [{"last": count - 1}]
            return found

        show([{"an upsert": rate()} for _ in range(rounds)], "an upsert")


def influxdb(directory: Path, count: int, rounds: int) -> None:
    with contextlib.closing(Influx(body_bytes_max=25_000_000)) as server:

        def rate(messages: list[bytes], expected: int) -> float:
            measurement = Measurement(server, directory)
            found = rate_of_sink(measurement.sink, messages)
            assert server.sql(f"SELECT count(value) FROM {measurement.name}")[0]["count"] == expected
            return found

        bad = payloads(count, BAD[:-1])
        show(
            [{"InfluxDB": rate(payloads(count), count), "1 % bad": rate(bad, count * 99 // 100)} for _ in range(rounds)], "InfluxDB"
        )


def outage(directory: Path, _count: int, _rounds: int) -> None:
    message, count = b'{"value": 1, "padding": "%s"}' % (b"x" * 2000), 1_000_000
    with contextlib.closing(Usual()) as server:
        table = Table(server, directory, COLUMNS)
        with broker(table.sink(SOURCES), **{"memory-max": "256MiB", "queue-bytes": "4GiB"}) as site:
            site.await_connected()
            server.kill()
            flood(site.broker, [message] * count, TOPIC, qos=0)
            waiting = until(site.report, lambda report: report["queued"] == count, "all wait")["queued_bytes"]
            server.start()
            seconds = drain(site, table.sink(SOURCES))
            assert table.count() == count
            peak = resident_bytes(site.broker.process.pid, "VmHWM") >> 20
            print(f"an outage with {waiting / 1e9:.1f} GB of QoS 0: {peak} MiB at most (goal: 256); drained in {seconds:.0f} s")


def main() -> None:
    runs = {run.__name__: run for run in (postgresql, upsert, influxdb, outage)}
    parser = argparse.ArgumentParser(prog="scripts/measure.sh sinks", description=__doc__)
    parser.add_argument("--only", choices=runs)
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--previous", type=os.path.abspath, help="only compares the rate to PostgreSQL with this other corqtt")
    flags = parser.parse_args()
    if flags.previous:
        runs = {"postgresql": functools.partial(paired, previous=flags.previous)}
    for name, run in runs.items():
        if flags.only in (None, name):
            with tempfile.TemporaryDirectory() as directory:
                run(Path(directory), flags.messages, flags.rounds)


if __name__ == "__main__":
    main()
