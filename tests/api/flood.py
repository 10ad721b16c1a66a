# SPDX-License-Identifier: Apache-2.0
"""Times how soon a flooder tops the list of a cluster's clients, and what that listing costs the shards.

Run from tests/ with optimised CORQTT_BIN and CORQTT_BENCH: python -m api.flood [CLIENTS]
"""

import multiprocessing
import sys
import time

from api.routes import CLUSTER
from api.scale import turns_above_2_ms
from cluster.storm import fleet
from cluster.testbed import running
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


def main(count: int) -> int:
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
    sys.exit(main(int(sys.argv[1]) if len(sys.argv) > 1 else 10_000))
