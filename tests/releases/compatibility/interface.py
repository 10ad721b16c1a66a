# SPDX-License-Identifier: Apache-2.0
"""What programs rely on, as a set of lines: commands, flags, exit codes, the shapes of HTTP answers, and metrics.

A later release may add lines. A line that is gone is a removal or a change of type.
"""

import contextlib
import json
import re
import subprocess
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from urllib.parse import urlencode

from harness import DEADLINE, V5, Deadline
from harness.backup import operator, url
from harness.bridges.brokers import bridge, report, rule
from harness.broker import Broker, SpawnedBroker, binary
from harness.cluster import get, running
from harness.ctl import Ctl
from harness.faults.scrubbing import scrub
from harness.login import bearer
from harness.outputs.presence import until
from harness.outputs.sinks import settings
from harness.ports import free_ports
from harness.problems import LETTERS
from harness.servers.receiver import Receiver
from harness.servers.redis import store_flags
from harness.sessions import admitted, await_held, leave, sleeper
from harness.tenants import door, listeners
from harness.transport import LOOPBACK
from releases.compatibility import services

JSON_TYPES = {dict: "object", list: "array", str: "string", int: "integer", float: "number", bool: "boolean", type(None): "null"}
# The values of these labels depend on the run.
VARYING_LABELS = ("shard", "peer", "version", "le")
COMMAND_LINES = (
    *("--version", "--help", "--check", "--no-such-flag", "--check --shards=many", "--check --conf=missing.yml"),
    *("backup", "restore missing.backup --check", "store load missing.dump --storage-path=unused"),
    *("init", "init missing --renew", "ctl", "ctl no-such-command", "ctl completion bash"),
)
COMMANDS = ("init", "ctl", "passwd", "health", "dashboard", "backup", "restore", "import", "store", "cluster recover")
CTL_LINES = (
    *("status", "clients --tenant acme", "why device --tenant acme", "why nobody", "retained --tenant acme", "ban --tenant acme"),
    *("tenants list", "tenants show acme", "tenants show nobody", "tenants delete acme", "scrub --status", "bridges", "sinks"),
    *("sinks try rows plant/a 1", "webhooks", "dead-letters", "dead-letters bridge/hub"),
    *("groups", "groups workers --tenant acme", "groups workers --tenant acme --backlog", "groups nobody"),
)
GROUP = {"group": "workers", "filter": "jobs", "tenant": "acme"}
NODE_ROUTES = (
    *("/healthz", "/readyz", "/mqtt/stats", "/api/v1/mqtt/stat/overall", "/api/v1/mqtt/stat/online"),
    *("/cluster/conf", "/api/v1/mqtt/config", "/api/v1/node/config"),
)
CLUSTER_ROUTES = ("/cluster/ms", "/api/v1/cluster/nodes", "/api/v1/cluster/stat/online", "/api/v1/cluster/stat/overall")
API_ROUTES = (
    *(f"/api/v1/mqtt/{rest}" for rest in ("clients", "clients/device", "subscriptions", "retained", "blacklist")),
    *(f"/api/v1/auth/{rest}" for rest in ("source", "users", "users/ann/acl", "check?username=ann&topic=a/b&action=publish")),
)
DIAGNOSTIC_ROUTES = tuple(
    f"/api/v1/{rest}"
    for rest in (
        *("client?id=device", "client/queue?id=device", "topics/subscribers?topic=a/b", "traces", "bans"),
        *("system", "dashboard/users", "webhooks", "bridges", "causes"),
    )
)


def command_line(folder: Path) -> Iterator[str]:
    for arguments in COMMAND_LINES:
        ended = subprocess.run([binary(), *arguments.split()], cwd=folder, capture_output=True, timeout=DEADLINE, check=False)
        yield f"corqtt {arguments}: exit code {ended.returncode}"
    usage = subprocess.check_output([binary(), "--help"], text=True, timeout=DEADLINE)
    yield from (f"flag {flag}" for flag in re.findall(r"^  (--[\w-]+)", usage, re.MULTILINE))
    for command in COMMANDS:
        yield from command_flags(command)


def command_flags(command: str) -> Iterator[str]:
    """The flags that a command's help names, and those of its subcommands."""
    usage = subprocess.check_output([binary(), *command.split(), "--help"], text=True, timeout=DEADLINE)
    yield f"corqtt {command} is a command"
    declared = "\n".join(re.findall(r"^(?:usage:| +corqtt ).*|^ +(?:-\w, )?--[\w-]+", usage, re.MULTILINE))
    yield from (f"corqtt {command} has {flag}" for flag in re.findall(r"--[\w-]+", declared) if flag != "--flag")
    listed = usage.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for name in set(re.findall(r"^  ([\w-]+)", listed, re.MULTILINE)) - {"help"}:
        yield from command_flags(f"{command} {name}")


def single_node(folder: Path) -> Iterator[str]:
    broker = SpawnedBroker(arguments=store_flags("redb", folder / "store"))
    try:
        for path in NODE_ROUTES:
            yield from answer(broker, "GET", path)
        yield from answer(broker, "GET", "/no/such/route", 404)
        yield from answer(broker, "POST", "/metrics", 405)
        yield from metrics(broker)
    finally:
        broker.kill()


def cluster(folder: Path) -> Iterator[str]:
    with running(folder, cluster={"link-stall": "1s", "dead-node-timeout": "6s"}) as nodes:
        nodes.await_ready()
        first, _, third = nodes.nodes
        for path in (*NODE_ROUTES, *CLUSTER_ROUTES):
            yield from answer(first, "GET", path, is_settled=lambda body: "missing" not in str(body))
        for path in ("/api/v1/cluster/stores", "/api/v1/cluster/links", "/api/v1/cluster/backlogs"):
            yield from answer(first, "GET", path)
        yield from metrics(first)
        yield from answer(first, "GET", "/readyz?rollout")
        for method in ("POST", "GET", "DELETE"):
            yield from answer(first, method, "/api/v1/cluster/rebalance")
        yield from answer(first, "POST", "/api/v1/node/node2/adopt", 409)
        yield from answer(first, "POST", "/api/v1/node/node1/drain")
        yield from answer(first, "GET", "/readyz", 503)
        yield from answer(first, "POST", "/api/v1/node/node1/undrain")
        yield from answer(first, "POST", "/api/v1/node/nobody/drain", 404)

        sleeper(third, "held")
        publisher, _ = admitted(first, V5, "publisher")
        third.kill()
        assert publisher.publish("held", b"x", qos=1).reason == 0
        await_held(first, ["node3"])
        yield from answer(first, "GET", "/api/v1/cluster/held")
        yield from answer(first, "GET", "/api/v1/cluster/stat/overall")
        yield from answer(first, "DELETE", "/api/v1/node/node3", 409)
        yield from answer(first, "DELETE", "/api/v1/node/node3?force=true")


def api(folder: Path) -> Iterator[str]:
    """All routes, and the answers and metrics of a broker with a login, MQTT users and a bridge."""
    token = services.prepare(folder / "api")
    with services.running(folder / "api") as broker:
        admin = bearer(broker, token)
        for path, methods in admin.get("/openapi.json")["paths"].items():
            yield from (f"route {method.upper()} {path}" for method in methods)
        admin.post("/api/v1/auth/users", {"username": "ann", "password": "secret", "allow": True})
        admin.post("/api/v1/auth/users/ann/acl", {"topic": "a/#", "access": 3})
        client, _ = admitted(broker, V5, "device", **services.ANN)
        client.subscribe("a/#", 1)
        client.publish("retained", b"x", qos=1, retain=True)
        for path in API_ROUTES:
            yield from shape(f"GET {path} 200 body", admin.get(path))
        yield from metrics(broker)


def diagnostics(folder: Path) -> Iterator[str]:
    """The answers about clients, bans and traces, and the answers and metrics of a webhook and an MQTT bridge."""
    token = services.prepare(folder / "diagnostics")
    blocks = {"events": {"webhooks": [Receiver().webhook()]}, "mqtt": {"bridges": [bridge(free_ports(1)[0], rule("out"))]}}
    with services.running(folder / "diagnostics", **blocks) as broker:
        admin = bearer(broker, token)
        admin.post("/api/v1/auth/users", {"username": "ann", "password": "secret", "allow": True})
        trace = admin.post("/api/v1/traces", {"client_id": "device"})
        yield from shape("POST /api/v1/traces 200 body", trace)
        client, _ = admitted(broker, V5, "device", **services.ANN)
        client.subscribe("a/#", 1)
        leave(client)
        yield from shape("POST /api/v1/mqtt/message 200 body", admin.post("/api/v1/mqtt/message", {"topic_name": "a/b", "qos": 1}))
        ban = {"kind": "client_id", "value": "device", "reason": "stolen", "seconds": 600}
        yield from shape("POST /api/v1/bans 200 body", admin.post("/api/v1/bans", ban))
        # nothing listens for either
        until(lambda: all(admin.get(f"/api/v1/{kind}")[0]["last_error"] for kind in ("webhooks", "bridges")), "both have failed")
        for path in DIAGNOSTIC_ROUTES:
            yield from shape(f"GET {path} 200 body", admin.get(path))
        yield from shape("GET /api/v1/traces/ID/events 200 body", admin.get(f"/api/v1/traces/{trace['id']}/events"))
        yield from shape("DELETE /api/v1/client/queue 200 body", admin.delete("/api/v1/client/queue", id="device"))
        yield from shape("DELETE /api/v1/bans 200 body", admin.delete("/api/v1/bans", kind="client_id", value="device"))
        yield from metrics(broker)


def operating(folder: Path) -> Iterator[str]:
    """The answers and metrics of tenants, sinks, dead letters and the scrubber, and what `ctl --json` prints."""
    nobody = f"{LOOPBACK}:{free_ports(1)[0]}"
    rows = {"postgresql": {"url": f"postgresql://writer@{nobody}/plant", "table": "readings"}, "columns": {"value": "payload"}}
    points = {"influxdb": {"url": f"http://{nobody}", "database": "plant"}}
    sinks = [{"name": name, "topics": ["plant/#"], **keys} for name, keys in (("rows", rows), ("points", points))]
    with contextlib.ExitStack() as stack:
        stack.callback((remote := SpawnedBroker()).kill)
        hub = bridge(remote.port, rule("out"), tenant="acme", max_packet_size=200)
        conf = settings(
            *sinks, mqtt={"bridges": [hub], "shared": {"declared": [GROUP]}}, events={"webhooks": [Receiver().webhook()]}
        )
        flags = store_flags("fjall", folder / "operating")
        stack.callback((broker := SpawnedBroker(conf=conf, listeners=listeners(), arguments=flags)).kill)
        admin = bearer(broker, operator().token)

        def asked(method: str, path: str, body: object = None) -> Iterator[str]:
            return shape(f"{method} {path} 200 body", admin.request(method, path, body).expect(200))

        yield from asked("PUT", "/api/v1/tenants/acme", {"quotas": {"connections": 5}})
        yield from asked("POST", "/api/v1/bans", {"kind": "client_id", "value": "stolen", "tenant": "acme"})
        report(broker)
        client, _ = admitted(door(broker, "acme"), V5, "device")
        client.publish("out", b"x" * 200, qos=1, retain=True)
        until(lambda: admin.get(LETTERS), "the message is a dead letter")
        scrub(broker)
        worker, _ = admitted(door(broker, "acme"), V5, "worker")
        worker.subscribe("$share/workers/jobs", 1)
        leave(worker)
        client.publish("jobs", b"x", qos=1)
        group = urlencode(GROUP)
        for path in ("/api/v1/groups", f"/api/v1/group?{group}", f"/api/v1/group/backlog?{group}"):
            yield from asked("GET", path)
        for path in ("/api/v1/tenants", "/api/v1/tenants/acme", "/api/v1/scrub", LETTERS, f"{LETTERS}/messages?source=bridge/hub"):
            yield from asked("GET", path)
        for sink in sinks:
            yield from asked("POST", f"/api/v1/sinks/{sink['name']}/try", {"topic": "plant/a", "payload": "1"})
        until(lambda: all(of["last_error"] for of in admin.get("/api/v1/bridges") if of["kind"] == "sink"), "the sinks have failed")
        yield from metrics(broker)
        ctl = Ctl(folder, url(broker), "--token-file", operator().token_file, "--json")
        for line in CTL_LINES:
            done = ctl.run(*line.split(), status=None)
            yield f"ctl {line}: exit code {done.returncode}"
            yield from shape(f"ctl {line}: output", json.loads(done.stdout)) if done.stdout else ()
        yield from asked("POST", f"{LETTERS}/resend?source=bridge/hub")
        yield from asked("DELETE", f"{LETTERS}/messages?source=bridge/hub")
        yield from asked("DELETE", f"/api/v1/group/backlog?{group}")
        yield from asked("DELETE", "/api/v1/tenants/acme")


PARTS: dict[str, Callable[[Path], Iterator[str]]] = {
    "command": command_line,
    "node": single_node,
    "cluster": cluster,
    "api": api,
    "diagnostics": diagnostics,
    "operating": operating,
}


def describe(part: str, folder: Path) -> set[str]:
    """The lines of the binary under test."""
    return {f"{part}: {line}" for line in PARTS[part](folder)}


def lost(released: Iterable[str], current: set[str]) -> list[str]:
    """The lines of a release that no longer hold. A field that was null there may have any type now."""
    fields = {line.rpartition(" is ")[0] for line in current}
    return [line for line in released if line not in current and line.removesuffix(" is null") not in fields]


def answer(
    node: Broker, method: str, path: str, status: int = 200, is_settled: Callable[[object], bool] = lambda _: True
) -> Iterator[str]:
    """Asks again while the answer is another one, because a node on a loaded machine may be without a lease for a moment."""
    deadline = Deadline(f"{method} {path} answers {status}")
    while (found := get(node, path, method=method))[0] != status or not is_settled(found[1]):
        deadline.pause()
    return shape(f"{method} {path} {status} body", found[1])


def shape(path: str, value: object) -> Iterator[str]:
    yield f"{path} is {JSON_TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from shape(f"{path}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from shape(f"{path}[]", item)


def metrics(node: Broker) -> Iterator[str]:
    text = node.metrics_page()
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE):
        yield f"metric {name} is {kind}"
    for name, labels in re.findall(r"^(\w+)\{(.*)\} ", text, re.MULTILINE):
        for label, value in re.findall(r'(\w+)="([^"]*)"', labels):
            yield f"metric {name} has {label}" + ("" if label in VARYING_LABELS else f"={value}")
