# SPDX-License-Identifier: Apache-2.0
"""Finds a few retained messages among many, by filters that have a level behind their wildcards."""

import functools
from collections.abc import Iterator

from harness import V311
from harness.http import MQTT
from harness.wire import PUBLISH, SUBACK, UNSUBACK, subscribe, unsubscribe
from wide.loads import publishes, send_all
from wide.rig import Rig, cpu_seconds
from wide.scenario import Timing, elapsed, scenario

# Each site has 100 devices with ten readings each.
SITE_TOPICS, ALARMS, REPEATS = 1000, 10, 50
# A subscription's retained messages follow those of the one before it, so this topic marks their end.
LAST = "last"


@scenario(10_000, "topics", mosquitto=True)
def retained(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    client = rig.client(broker)
    topics = [f"site/{number // SITE_TOPICS}/dev{number // 10 % 100}/m{number % 10}" for number in range(count)]
    messages = publishes([*topics, *(f"site/{site}/dev3/alarm" for site in range(ALARMS)), LAST], retain=True)
    yield Timing("CPU: a message is retained on each topic", cpu_seconds([broker], lambda: send_all(client, messages)))

    def fetch(topic_filter: str, matches: int) -> None:
        client.send(subscribe(V311, 1, (topic_filter, 0), (LAST, 0)))
        assert sorted(client.receive().kind for _ in range(matches + 2)) == [PUBLISH] * (matches + 1) + [SUBACK]
        client.send(unsubscribe(V311, 2, topic_filter, LAST))
        client.expect(UNSUBACK)

    for topic_filter, matches in (("+/+/+/alarm", ALARMS), ("site/+/dev7/m1", count // SITE_TOPICS)):
        jobs = {f"a subscription to `{topic_filter}`": functools.partial(fetch, topic_filter, matches)}
        if not rig.is_mosquitto:
            search = functools.partial(rig.api(broker).get, f"{MQTT}/retained", search=topic_filter)
            assert search()["total"] == matches
            jobs[f"the API lists `{topic_filter}`"] = search
        for name, job in jobs.items():
            yield Timing(f"CPU: {name}", cpu_seconds([broker], functools.partial(elapsed, job, REPEATS)) / REPEATS)
