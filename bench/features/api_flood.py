# SPDX-License-Identifier: Apache-2.0
"""Times how soon a flooder tops the list of a cluster's clients, and what that listing costs the shards."""

import argparse
import multiprocessing
import sys
import time

from api.routes import CLUSTER
from cluster.testbed import running
from clusters.storm import fleet
from features.api_scale import turns_above_2_ms
from harness import V5
from harness import wire as packets
from harness.broker import SpawnedBroker
from harness.http import Api

SECONDS = 10


def flood(node: SpawnedBroker) -> None:
    client, _ = packets.opened(node, V5, "flooder")
    while True:
        client.send(packets.publish(V5, "flood", b"x" * 64) * 200)
        time.sleep(0.01)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh api-flood", description=__doc__)
    parser.add_argument("--clients", type=int, default=10_000, help="that stay connected (10000)")
    count = parser.parse_args().clients
    with running(store="memory", shards=2) as cluster, fleet(cluster, count):
        apis = [Api(node) for node in cluster.nodes]
        long_turns = -sum(map(turns_above_2_ms, apis))
        flooder = multiprocessing.get_context("fork").Process(target=flood, args=(cluster.nodes[2],), daemon=True)
        flooder.start()
        began, found, longest = time.monotonic(), float(SECONDS), 0.0
        while (asked := time.monotonic()) < began + SECONDS:
            answer = apis[0].request("GET", f"{CLUSTER}/clients", sort="received_rate")
            longest = max(longest, time.monotonic() - asked)
            if answer.json[0]["id"] == "flooder":
                found = min(found, time.monotonic() - began)
            time.sleep(0.1)
        flooder.kill()
        long_turns += sum(map(turns_above_2_ms, apis))
    print(f"first of {answer.headers['X-Total-Count']} clients after {found:.1f} s")
    print(f"longest listing: {longest:.3f} s; turns above 2 ms: {long_turns}")
    return int(found >= SECONDS or longest >= 1)


if __name__ == "__main__":
    sys.exit(main())
