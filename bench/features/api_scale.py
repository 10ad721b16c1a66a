# SPDX-License-Identifier: Apache-2.0
"""Times the HTTP API on a large node, and a client's round trips while five dashboards poll.

Each client has 100 subscriptions and 100 retained messages.
"""

import argparse
import multiprocessing
import re
import sys
import time

from api.routes import MQTT
from harness import V5
from harness import wire as packets
from harness.broker import SpawnedBroker
from harness.http import Api

PER_CLIENT = 100
POLL_SECONDS = 15
FIRST_PAGES = (
    "stat/overall",
    "clients",
    "subscriptions/page",
    "retained",
    "topics?depth=1&limit=200",
    "topics?root=s&depth=1&limit=200",
)


def fill(broker: SpawnedBroker, count: int) -> list[packets.Wire]:
    clients = []
    for number in range(count):
        client, _ = packets.opened(broker, V5, f"client-{number}", keep_alive=0)
        client.send(
            *(packets.publish(V5, f"r/{number}/{each}", b"value", retain=True) for each in range(PER_CLIENT)),
            packets.subscribe(V5, 1, *((f"s/{number}/{each}", 0) for each in range(PER_CLIENT))),
        )
        client.expect(packets.SUBACK)
        clients.append(client)
    return clients


def timed(api: Api, path: str, seconds_max: float) -> bool:
    began = time.monotonic()
    answer = api.request("GET", f"{MQTT}/{path}")
    seconds = time.monotonic() - began
    print(f"{seconds:7.3f} s  {answer.status}  {len(answer.body):>10} bytes  {path}")
    return answer.status == 200 and seconds <= seconds_max


def turns_above_2_ms(api: Api) -> int:
    """Turns of all shards so far, by their time on the CPU."""
    above = 0
    text = api.request("GET", "/metrics").body.decode()
    for shard in "01":
        buckets = re.findall(rf'^corqtt_turn_cpu_seconds_bucket{{shard="{shard}",le="(.*)"}} (\d+)$', text, re.MULTILINE)
        above += int(buckets[-1][1]) - max(int(turns) for bound, turns in buckets if float(bound) <= 0.00205)
    return above


def poll(api: Api, until: float) -> None:
    while time.monotonic() < until:
        for path in FIRST_PAGES:
            api.get(f"{MQTT}/{path}")
        time.sleep(1)


def round_trips_ms(broker: SpawnedBroker, until: float) -> list[float]:
    client, _ = packets.opened(broker)
    client.subscribe("probe")
    times = []
    while (began := time.monotonic()) < until:
        client.publish("probe", b"x")
        client.expect_message()
        times.append((time.monotonic() - began) * 1000)
        time.sleep(0.005)
    return sorted(times)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh api-scale", description=__doc__)
    parser.add_argument("--clients", type=int, default=10_000, help="that stay connected (10000)")
    count = parser.parse_args().clients
    broker = SpawnedBroker(shards=2, level="info", arguments=["--storage-way=memory"])
    try:
        api, clients = Api(broker), fill(broker, count)
        overall = api.get(f"{MQTT}/stat/overall")
        print({key: overall[key] for key in ("clients_connected", "subscriptions", "retained")})
        long_turns = turns_above_2_ms(api)
        results = [timed(api, path, 1) for path in FIRST_PAGES]
        for listing, rows in (("clients", count), ("subscriptions/page", count * PER_CLIENT), ("retained", count * PER_CLIENT)):
            results += [timed(api, f"{listing}?{query}", 10) for query in ("search=999", f"page_size=100&page={rows // 100}")]
        results += [timed(api, path, 60) for path in ("subscriptions", "topics")]
        print(f"turns above 2 ms during these listings: {turns_above_2_ms(api) - long_turns}")
        until = time.monotonic() + POLL_SECONDS
        dashboards = [multiprocessing.get_context("fork").Process(target=poll, args=(api, until)) for _ in range(5)]
        for dashboard in dashboards:
            dashboard.start()
        times = round_trips_ms(broker, until)
        for dashboard in dashboards:
            dashboard.join()
        p99 = times[len(times) * 99 // 100]
        print(f"round trip beside five dashboards and {len(clients)} clients: p99 {p99:.1f} ms, max {times[-1]:.1f} ms")
        return int(not all(results) or p99 >= 50 or any(dashboard.exitcode for dashboard in dashboards))
    finally:
        broker.kill()


if __name__ == "__main__":
    sys.exit(main())
