# SPDX-License-Identifier: Apache-2.0
"""Features that mosquitto lacks. The floor of a message's cost is that of the same message without the feature."""

import functools
import statistics
from collections.abc import Iterator
from typing import Any

from harness.broker import Broker
from harness.ports import free_ports
from harness.servers.receiver import Receiver
from harness.transport import LOOPBACK
from wide.loads import publishes, receive_all, send_all
from wide.operators import commands
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, elapsed, scenario

MESSAGES = 20_000
PAIRS_MAX = 64
PLAIN = "without it"


def cpu_of_messages(rig: Rig, broker: Broker, patterns: int) -> float:
    """The messages match the patterns `plant/+/signalN` in turn."""
    publisher, messages = rig.client(broker), publishes(f"plant/7/signal{number % patterns}" for number in range(MESSAGES))
    return cpu_seconds([broker], lambda: send_all(publisher, messages))


@scenario(25, "patterns")
def patterns(rig: Rig, count: int) -> Iterator[Timing]:
    """Each feature that selects messages by a list of filters. The receivers of the outputs are away."""
    filters, (closed,) = [f"plant/+/signal{number}" for number in range(count)], free_ports(1)
    rules = [{"filter": name, "direction": "out"} for name in filters]
    influx = {"url": f"http://{LOOPBACK}:{closed}", "database": "plant"}
    kafka = rig.folder / "kafka.yml"
    kafka.write_text(f"{{kafka-options: {{brokers: ['{LOOPBACK}:{closed}'], topic: mqtt}}, rules: {{topics: {filters}}}}}")
    features: dict[str, dict[str, Any]] = {
        "publishers' names": {"mqtt": {"publisher-names": filters}},
        "a bridge": {"mqtt": {"bridges": [{"name": "hub", "address": [f"mqtt://{LOOPBACK}:{closed}"], "topics": rules}]}},
        "a sink": {"sinks": [{"name": "plant", "topics": filters, "influxdb": influx}]},
        "a webhook": {"events": {"webhooks": [Receiver().webhook(events=["message.publish"], topics=filters)]}},
        "Kafka": {"bridge-way": "kafka", "bridge-path": str(kafka)},
    }

    def cpu_with(settings: dict[str, Any], listener: dict[str, Any] | None = None) -> float:
        with Rig(rig.program) as own:
            return cpu_of_messages(own, own.broker(settings, listener=listener), count)

    floor = (PLAIN, cpu_with({}))
    for name, settings in features.items():
        yield Timing(f"CPU: 20,000 messages for {name}", cpu_with(settings), floor)
    pairs = [{"client": f"plant/+id/signal{number}", "broker": f"signal{number}/+id"} for number in range(min(count, PAIRS_MAX))]
    yield Timing("CPU: 20,000 messages pass up to 64 pairs of rewriting", cpu_with({}, {"rewrite": pairs}), floor)


@scenario(200, "entries")
def tenants_and_bans(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    api = rig.api(broker)
    changes = {
        "One more tenant": lambda number: api.put(f"/api/v1/tenants/customer{number}"),
        "One more ban": lambda number: api.post("/api/v1/bans", {"kind": "address", "value": f"2001:db8:{number:x}::/48"}),
    }
    for job, change in changes.items():
        times = [elapsed(functools.partial(change, number)) for number in range(count)]
        yield Timing(job, statistics.median(times[-9:]), ("the first ones", statistics.median(times[:9])))
    yield from commands(rig, broker, ("tenants list", "ban"))


@scenario(20_000, "messages")
def delayed(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    publisher, messages = rig.client(broker), publishes(f"$delayed/{3600 + number % 999}/valve/{number}" for number in range(count))
    seconds = cpu_seconds([broker], lambda: send_all(publisher, messages))
    (reader := rig.client(broker, "reader", clean=False)).subscribe("now/#", 1)
    reader.close()
    queued = publishes(f"now/valve/{number}" for number in range(count))
    yield Timing("CPU: messages are delayed", seconds, ("queued", cpu_seconds([broker], lambda: send_all(publisher, queued))))
    yield from commands(rig, broker, ("delayed", "delayed valve/7 --cancel --yes", "delayed valve/# --cancel --yes"))


@scenario(100, "groups")
def many_groups(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    worker = rig.client(broker, "worker", clean=False)
    floor = (PLAIN, cpu_of_messages(rig, broker, count))
    for number in range(count):
        worker.subscribe(f"$share/team{number}/plant/+/signal{number}", 1)
    worker.close()
    yield Timing("CPU: 20,000 jobs join the backlogs", cpu_of_messages(rig, broker, count), floor)
    yield from commands(rig, broker, ("groups",))
    seconds = cpu_seconds([broker], lambda: receive_all(rig.client(broker, "worker", clean=False), MESSAGES))
    yield Timing("CPU: one worker takes those jobs", seconds, floor)
