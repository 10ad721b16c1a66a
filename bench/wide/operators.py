# SPDX-License-Identifier: Apache-2.0
"""The HTTP API, `ctl` and the offline tools, on a broker with a fleet of offline devices."""

import functools
import os
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from harness.backup import url
from harness.broker import Broker
from wide.loads import leave_fleet, publishes, send_all
from wide.rig import Rig
from wide.scenario import Timing, elapsed, scenario

REPEATS = 3
BYSTANDER_PAUSE_SECONDS = 0.01
ROUTES = (
    "/metrics",
    "/api/v1/mqtt/clients?search=device-99",
    "/api/v1/mqtt/clients?sort=queue",
    "/api/v1/mqtt/subscriptions/page",
    "/api/v1/mqtt/retained",
    "/api/v1/mqtt/topics?root=cmd&depth=1&limit=200",
    "/api/v1/topics/subscribers?topic=cmd/all",
)
SEARCHES = [f"/api/v1/mqtt/{listing}?search=98" for listing in ("clients", "subscriptions/page", "retained")]
LISTINGS = ("status", "clients", "why device-7", "queue device-7", "retained")
PRUNINGS = ("retained --prune status/# --yes", "sessions prune --match device-* --yes")


def commands(rig: Rig, broker: Broker, lines: Sequence[str], where: str = "") -> Iterator[Timing]:
    floor = ("`corqtt --version`", elapsed(lambda: rig.command("--version"), REPEATS))
    for line in lines:
        seconds = elapsed(functools.partial(rig.ctl, broker, *line.split()))
        yield Timing(f"`ctl {line.removesuffix(' --yes')}`{where}", seconds, floor)


def slowest_puback(rig: Rig, broker: Broker, job: Callable[[], object]) -> float:
    """Of a client that publishes to an offline session while `job` runs."""
    (reader := rig.client(broker, "bystander", clean=False)).subscribe("bystander", 1)
    reader.close()
    send = functools.partial(send_all, rig.client(broker), publishes(["bystander"]))
    with ThreadPoolExecutor(1) as pool:
        running, seconds = pool.submit(job), [elapsed(send)]
        while wait([running], BYSTANDER_PAUSE_SECONDS).not_done:
            seconds.append(elapsed(send))
        running.result()
    return max(seconds)


@scenario(5_000, "devices")
def operate(rig: Rig, count: int) -> Iterator[Timing]:
    broker = rig.broker()
    leave_fleet([broker], rig.client(broker), count)
    api = rig.api(broker)

    def get(route: str) -> None:
        assert api.request("GET", route).status == 200, route

    floor = ("`/healthz`", elapsed(lambda: get("/healthz"), REPEATS))
    # Each route is asked once, since a large node caches its pages.
    for route in ROUTES:
        yield Timing(f"`GET {route.removeprefix('/api/v1')}`", elapsed(functools.partial(get, route)), floor)
    message = {"topic_name": "cmd/7/set", "payload": "on", "qos": 1}
    yield Timing("`POST /mqtt/message`, stored", elapsed(lambda: api.post("/api/v1/mqtt/message", message), REPEATS), floor)
    yield Timing("The slowest PUBACK beside three searches", slowest_puback(rig, broker, lambda: [*map(get, SEARCHES)]))
    yield from commands(rig, broker, LISTINGS + PRUNINGS)


@scenario(5_000, "devices")
def operate_cluster(rig: Rig, count: int) -> Iterator[Timing]:
    nodes = rig.three_nodes()
    leave_fleet(nodes, rig.client(nodes[0]), count)
    busiest = functools.partial(rig.api(nodes[0]).get, "/api/v1/cluster/clients", sort="received_rate")
    yield Timing("`GET /cluster/clients?sort=received_rate`, three nodes", elapsed(busiest))
    yield from commands(rig, nodes[0], ("status", "clients", "retained"), where=", three nodes")
    prunings: list[Timing] = []
    slowest = slowest_puback(rig, nodes[1], lambda: prunings.extend(commands(rig, nodes[0], PRUNINGS, where=", three nodes")))
    yield from prunings
    yield Timing("The slowest PUBACK beside that pruning", slowest)


def copy_and_sync(source: Path, target: Path) -> None:
    with target.open("wb") as file:
        file.write(source.read_bytes())
        file.flush()
        os.fsync(file)


@scenario(5_000, "devices")
def offline_tools(rig: Rig, count: int) -> Iterator[Timing]:
    backup, dump = rig.folder / "backup", rig.folder / "dump"
    broker = rig.broker()
    leave_fleet([broker], publisher := rig.client(broker), count)
    # A stop would wait for this client to close.
    publisher.close()
    seconds = elapsed(lambda: rig.command("backup", backup, url(broker), "--token-file", rig.operator.token_file))
    floor = ("a synced copy of the backup", elapsed(lambda: copy_and_sync(backup, rig.folder / "copy")))
    yield Timing("`backup`", seconds, floor)
    yield Timing("A stop", elapsed(broker.stop), floor)
    store = f"--storage-path={rig.folder / 'store'}"
    tools = {
        "`restore`": lambda: rig.command("restore", backup, f"--storage-path={rig.folder / 'restored'}"),
        "`store check`": lambda: rig.command("store", "check", store),
        "`store dump`": lambda: dump.write_text(rig.command("store", "dump", store)),
        "`store load`": lambda: rig.command("store", "load", dump, f"--storage-path={rig.folder / 'loaded'}"),
        "`store compact`": lambda: rig.command("store", "compact", store),
        "A restart": rig.broker,
    }
    for job, tool in tools.items():
        yield Timing(job, elapsed(tool), floor)


@scenario(1_000, "users")
def import_mosquitto(rig: Rig, count: int) -> Iterator[Timing]:
    passwords, rules, conf = (rig.folder / name for name in ("passwords", "rules", "mosquitto.conf"))
    digest = f"$7$101${'A' * 16}${'A' * 86}=="
    passwords.write_text("".join(f"device-{number}:{digest}\n" for number in range(count)))
    rules.write_text("".join(f"user device-{number}\ntopic readwrite plant/{number}/#\n" for number in range(count)))
    conf.write_text(f"listener 1883 127.0.0.1\npassword_file {passwords}\nacl_file {rules}\n")
    floor = ("`corqtt --version`", elapsed(lambda: rig.command("--version"), REPEATS))
    imported = rig.folder / "imported"
    yield Timing("`import mosquitto`", elapsed(lambda: rig.command("import", "mosquitto", conf, f"--out={imported}")), floor)
    yield Timing("`--check` of the result", elapsed(lambda: rig.command(f"--conf={imported / 'corqtt.yml'}", "--check")), floor)
