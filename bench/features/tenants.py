# SPDX-License-Identifier: Apache-2.0
"""What tenants cost: the memory of idle ones, and the delays of one while another is at its quotas."""

import argparse
import contextlib
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

from harness import V5
from harness.broker import TARGET, SpawnedBroker, resident_bytes
from harness.cluster import running
from harness.http import Api
from harness.servers.redis import store_flags
from harness.tenants import Clients, door, listeners, put
from harness.wire import persistent

IDLE_TENANTS = 10_000
QUOTAS = {
    "connections": 200,
    "sessions": 300,
    "subscriptions": 500,
    "queued_bytes": 4 << 20,
    "retained_bytes": 1 << 20,
    "messages_per_second": 1000,
    "bytes_per_second": 1 << 20,
}


def idle(nodes: list[SpawnedBroker]) -> None:
    def create(number: int) -> None:
        api = Api(nodes[0])
        api.put(f"/api/v1/tenants/customer-{number}", {"quotas": QUOTAS})
        # makes the node keep the tenant's counters, as a client would
        api.get("/api/v1/mqtt/retained", tenant=f"customer-{number}")

    def memory() -> int:
        return resident_bytes(nodes[0].process.pid, "RssAnon")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(create, range(-1000, 0)))
        before = memory()
        list(pool.map(create, range(IDLE_TENANTS)))
    print(f"an idle tenant among {IDLE_TENANTS:,}: {(memory() - before) / IDLE_TENANTS:.0f} bytes (goal: 2,000)", flush=True)


def noise(nodes: list[SpawnedBroker], rounds: int) -> None:
    bench, node = os.environ["CORQTT_BENCH"], nodes[0]
    put(node, "acme", **QUOTAS)
    put(node, "bolt")
    with Clients() as clients:
        for number in range(20):
            clients.connect(node, "acme", f"sleeper{number}", **persistent(V5)).subscribe("#", 1)
    loud = door(node, "acme")
    load = f"{sys.executable} -m features.loud_tenant {loud.host} {loud.port}"
    quiet = f"--target=bolt={door(node, 'bolt').url_host},pid={node.process.pid}"
    # fails if the probe loses a message
    disturb = [bench, "disturb", quiet, f"--load={load}", "--from=loud", "--at-most=5", f"--rounds={rounds}"]
    subprocess.run(["taskset", "-c", "1", *disturb], check=True)
    reached = Api(node).get("/api/v1/tenants/acme")["reached"]
    print("acme has reached its quotas so often:", reached)
    if not all(reached[quota] for quota in ("connections", "queued_bytes", "messages_per_second")):
        raise SystemExit("the load has not reached acme's quotas")


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure.sh tenants", description=__doc__)
    parser.add_argument("--only", choices=("idle", "noise"))
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=7)
    asked = parser.parse_args()
    for name, measure in (("idle", idle), ("noise", lambda nodes: noise(nodes, asked.rounds))):
        if asked.only not in (None, name):
            continue
        settings = {"listeners": listeners(), "shards": 1, "prefix": ("taskset", "-c", "0")}
        with contextlib.ExitStack() as stack:
            if asked.nodes > 1:
                measure(stack.enter_context(running(count=asked.nodes, store="fjall", **settings)).nodes)
                continue
            flags = store_flags("fjall", stack.enter_context(tempfile.TemporaryDirectory(dir=TARGET)))
            node = SpawnedBroker(arguments=flags, level="info", **settings)
            stack.callback(node.kill)
            measure([node])


if __name__ == "__main__":
    main()
