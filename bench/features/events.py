# SPDX-License-Identifier: Apache-2.0
"""What `scripts/measure.sh events` runs: the rates of a webhook, and what events cost."""

import argparse
import contextlib
import functools
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

import yaml

from callgrind import counting, instructions_during
from clusters.storm import fleet
from features.outputs import Output, add_flags, print_figures, queue_memory, queue_rates
from harness import V311
from harness.broker import SpawnedBroker, binary, cpu_ns
from harness.cluster import running
from harness.figure import Figure, Figures
from harness.outputs.presence import TopicConsumer, until
from harness.servers.receiver import SECRET, Receiver
from harness.wire import opened, publish

CLIENTS, PAYLOAD_BYTES, DELAY_SECONDS, CONNECTS = 1000, 64, 0.01, 5000


def deliver(batch: int, rounds: int, per_round: int) -> tuple[float, float]:
    """Events per second from the first publish to the last answer, and the broker's CPU microseconds for each."""
    with contextlib.ExitStack() as stack:
        secret = Path(stack.enter_context(tempfile.TemporaryDirectory()), "secret")
        secret.write_text(SECRET)
        receiver = stack.enter_context(contextlib.closing(Receiver(delay=DELAY_SECONDS).open()))
        webhook = receiver.webhook(events=["message.publish"], batch=batch, secret_file=str(secret))
        broker = SpawnedBroker(conf=yaml.safe_dump({"events": {"webhooks": [webhook]}}), level="info")
        stack.callback(broker.kill)
        wires = [stack.enter_context(contextlib.closing(opened(broker, V311, str(number))[0])) for number in range(CLIENTS)]
        each = rounds * per_round
        began, before = time.monotonic(), cpu_ns(broker.process.pid)
        for first in range(0, each, per_round):
            packets = b"".join(publish(V311, "plant/temp", b"%*d" % (PAYLOAD_BYTES, first + at)) for at in range(per_round))
            for wire in wires:
                wire.send(packets)
        until(
            lambda: broker.metric("corqtt_webhook_events_total", webhook="backend", outcome="sent") == each * CLIENTS, "all is sent"
        )
        seconds, used_ns = time.monotonic() - began, cpu_ns(broker.process.pid) - before
    expected = [0] * CLIENTS
    for event in (event for request in receiver.accepted for event in request.events):
        assert int(event["payload"]) == expected[int(event["clientid"])], "an event is lost, repeated or out of order"
        expected[int(event["clientid"])] += 1
    assert set(expected) == {each}
    return each * CLIENTS / seconds, used_ns / 1000 / each / CLIENTS


def rates(asked: argparse.Namespace) -> Figures:
    """Signed requests to a receiver that answers after 10 ms."""
    for batch, rounds, per_round, least in ((1, 40, 1, 5000), (500, 100, 10, 100_000)):
        per_second, cpu_us = zip(*(deliver(batch, rounds, per_round) for _ in range(asked.rounds)), strict=True)
        yield Figure(f"batch {batch}: events per second", round(statistics.median(per_second)), ">", least)
        yield Figure(f"batch {batch}: CPU microseconds per event", statistics.median(cpu_us))


@contextlib.contextmanager
def with_receiver(batch: int, buffer: Mapping[str, object]) -> Iterator[Output]:
    with contextlib.closing(Receiver()) as receiver:
        webhook = receiver.webhook(events=["message.publish"], batch=batch, buffer=buffer)
        metrics = ("corqtt_webhook_events_total", {"webhook": "backend"}, "corqtt_webhook_buffer_bytes")
        output = Output({"events": {"webhooks": [webhook]}}, receiver.open, *metrics)
        # publishers are far faster than single requests, which would take a minute to catch up
        yield output._replace(windows_max=10) if batch == 1 else output


def queue(asked: argparse.Namespace) -> Figures:
    """QoS 1 with the default store, while a receiver that answers at once keeps up, is away, and has returned."""
    for batch in (1, 500):
        yield from queue_rates(asked, f"batch {batch}", functools.partial(with_receiver, batch))


def memory(asked: argparse.Namespace) -> Figures:
    """A backlog in the default store, while the receiver is away."""
    yield from queue_memory(asked, "webhook", functools.partial(with_receiver, 1))


def one_storm(clients: int, expiry: int, *, has_topics: bool) -> tuple[float, float]:
    """The seconds until all devices have subscribed, and those from then until the consumer knows of all."""
    with (
        running(store="fjall", more={"events": {"topics": has_topics}}) as cluster,
        contextlib.closing(TopicConsumer(cluster.nodes)) as consumer,
        fleet(cluster, clients, f"--expiry={expiry}") as found,
    ):
        began = time.monotonic()
        assert found["subscribed"] == clients
        until(lambda: not has_topics or len({event["clientid"] for event in consumer.events}) > clients, "the consumer knows all")
        return found["seconds"], time.monotonic() - began


def storm(asked: argparse.Namespace) -> Figures:
    """A fleet connects to three nodes, without and with topics for a persistent subscriber."""
    for name, expiry in (("clean", 0), ("persistent", 3600)):
        runs = [sum((one_storm(asked.clients, expiry, has_topics=on) for on in (False, True)), ()) for _ in range(asked.rounds)]
        off, _, on, lag = map(statistics.median, zip(*runs, strict=True))
        yield Figure(f"{name}: {on:.2f} s with topics to {off:.2f} s without", on / off, "<", 1.5)
        yield Figure(f"{name}: seconds more until the consumer knows all", lag)


def per_connect(program: str) -> float:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        counts = Path(directory, "callgrind.out")
        # the dashboard would hash its first password during the count
        conf = "{storage-way: memory, dashboard-enable: false}"
        broker = SpawnedBroker(program=program, prefix=counting(counts), runtime="epoll", level="info", conf=conf)
        stack.callback(broker.kill)
        load = [os.environ["CORQTT_BENCH"], "connect", f"--connects={CONNECTS}", f"--target=broker={broker.host}:{broker.port}"]
        return instructions_during(lambda: subprocess.check_output(load), broker.process.pid, counts) / CONNECTS


def connects(asked: argparse.Namespace) -> Figures:
    """Instructions from accept to close with events off, beside --previous."""
    runs = [[per_connect(program) for program in (asked.previous, binary())] for _ in range(asked.rounds)]
    before, now = map(statistics.median, zip(*runs, strict=True))
    yield Figure(f"{now:,.0f} instructions to {before:,.0f}", now / before, "<", 1.01)


def main() -> None:
    scenarios = {each.__name__: each for each in (rates, queue, memory, storm, connects)}
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh events",
        description=__doc__,
        epilog="rates uses the memory store, and storm uses presence topics. connects counts the instructions of a CONNECT "
        "with events off, and needs --previous, strace and valgrind. The exit status is 1 if a bound is missed.",
    )
    parser.add_argument("--only", choices=scenarios)
    parser.add_argument("--rounds", type=int, default=3, help="interleaved runs of each kind; medians are shown (3)")
    parser.add_argument("--clients", type=int, default=10_000, help="of a storm (10000)")
    add_flags(parser)
    asked, holds = parser.parse_args(), True
    if asked.only == "connects" and not asked.previous:
        parser.error("connects needs --previous")
    for name, scenario in scenarios.items():
        if asked.only in (None, name) and (asked.previous or scenario is not connects):
            print(f"{name}: {scenario.__doc__}", flush=True)
            holds &= print_figures(scenario(asked))
    sys.exit(not holds)


if __name__ == "__main__":
    main()
