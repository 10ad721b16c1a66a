# SPDX-License-Identifier: Apache-2.0
"""Three nodes with backlogs of their own, and with those of a fourth that has left.

The backlogs are events for a webhook, those of failing clients that wait apart, records for Kafka, and dead letters of the
webhook and of both directions of a bridge. Only the fourth node had the webhook "lonely". Release 0.6.0 has lost
its events; later releases hand them over too.
Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness import V5
from harness.backup import operator
from harness.bridges.brokers import bridge, rule
from harness.broker import SpawnedBroker
from harness.cluster import Cluster
from harness.http import Api
from harness.login import bearer
from harness.ports import free_ports
from harness.problems import LETTERS, letters
from harness.releases.archives import BEFORE_0_7, ClusterApart, three_nodes
from harness.servers.receiver import Receiver
from harness.sessions import admitted, leave
from harness.tenants import door, listeners, put
from harness.transport import LOOPBACK
from harness.waiting import until
from releases.compatibility.letters import HOOK, HUB, LARGE, STATUSES, far_ends

ARCHIVE = "handed-over.tar.xz"
# The events that the release itself sends from these files, and the letters that it lists.
RELEASED = "released.json"
TENANTS = (None, "acme")
# The place of the node that has left, and those of the nodes with a rejected and a waiting client.
LEAVER = 3
FAILING = (0, LEAVER)
# What each client publishes, in this order. The clients of the nodes that stay send the last after the hand-over.
PAYLOADS = ["first", "long " * 2000, "third", "last"]
# The MQTT topic of each client that only the outage holds up. That of "valve" has a route to a Kafka topic of its own.
TOPICS = {"pump": "event/plain", "valve": "event/routed"}
# The release refuses it from the bridge's remote, because of `topic-levels`.
DEEP = "in/too/many/levels"


class Nodes(Cluster):
    """Without `kafka`, the records stay where they are. `is_strict` sets the limits that make the bridge's dead letters."""

    def __init__(self, count, *, receiver, remote, kafka=None, topic="released", routed="routed", is_strict=False, **settings):
        self._receiver, self._routed, self._is_strict = receiver, routed, is_strict
        self._kafka = {"brokers": [kafka or f"{LOOPBACK}:{free_ports(1)[0]}"], "topic": topic}
        limit = {"max_packet_size": len(LARGE)} if is_strict else {}
        self._hub = bridge(remote.port, rule("out/#"), rule("in/#", "in"), notifications=False, **limit)
        self._login = operator().settings
        super().__init__(count, store="fjall", listeners=listeners(), shards=2, level="info", **settings)

    def spawn(self, place, name=None, **settings):
        (folder := self.directory / str(place)).mkdir(parents=True, exist_ok=True)
        kafka = {"kafka-options": self._kafka, "buffer": {"path": str(folder / "bridge")}, "extra-fields": True}
        (folder / "bridge.yml").write_text(yaml.safe_dump(kafka | {"routes": [{"filter": TOPICS["valve"], "topic": self._routed}]}))
        webhooks = [self._receiver.webhook(events=["message.publish"], topics=["event/#"], tenant="*")]
        more = {"bridge-way": 1, "bridge-path": str(folder / "bridge.yml"), **self._login}
        if place == LEAVER:
            webhooks.append(self._receiver.webhook(name="lonely", events=["message.publish"], topics=[TOPICS["pump"]]))
            more["leave"] = "leave"
        more["events"] = {"path": str(folder / "events"), "webhooks": webhooks}
        mqtt = {"bridges": [self._hub], "limits": {"topic-levels": DEEP.count("/")} if self._is_strict else {}}
        return super().spawn(place, name, more=more, mqtt=mqtt, **settings)


class NodesApart(Nodes, ClusterApart):
    pass


@contextlib.contextmanager
def running(folder: Path, **kafka: str) -> Iterator[tuple[Cluster, Receiver, SpawnedBroker]]:
    """The three nodes, a receiver that takes every event, and the bridge's remote."""
    with far_ends() as (receiver, remote), three_nodes(folder, kind=Nodes, receiver=receiver, remote=remote, **kafka) as cluster:
        yield cluster, receiver, remote


def publish(node: SpawnedBroker, tenant: str | None, name: str, topic: str, payloads: list[str]) -> None:
    client, _ = admitted(door(node, tenant), V5, name, clean=True, block=None)
    for payload in payloads:
        assert client.publish(topic, payload.encode(), qos=1).reason < 0x80
    leave(client)


def all_letters(admin: Api) -> list[dict]:
    """Without their ids, which are those of the node that has them."""
    found = [
        {key: value for key, value in letter.items() if key not in ("id", "bytes")} | {"source": of["source"]}
        for of in admin.get(LETTERS)
        for letter in letters(admin, of["source"], node=of["node"])
    ]
    return sorted(found, key=lambda letter: (letter["source"], letter["payload_base64"]))


def stories(receiver: Receiver) -> dict[str, list[dict]]:
    """The accepted events by tenant and client, each with its `webhook-id`."""
    found: dict[str, list[dict]] = {}
    for request in list(receiver.accepted):
        (event,) = request.events
        if event["clientid"] != "good":
            key = f"{event.get('tenant')}/{event['clientid']}"
            found.setdefault(key, []).append(event | {"webhook-id": request.headers["webhook-id"]})
    return found


def await_waiting_events(receiver: Receiver) -> dict[str, list[dict]]:
    clients = [(name, place) for name in TOPICS for place in range(LEAVER + 1)] + [("waiting", place) for place in FAILING]
    wanted = {f"{of}/{name}{place}": [(f"node{place + 1}", each) for each in PAYLOADS] for of in TENANTS for name, place in clients}
    found = until(lambda: stories(receiver), lambda got: sum(map(len, got.values())) >= len(wanted) * len(PAYLOADS), "all events")
    told = {key: [(event["node"], event["payload"]) for event in events] for key, events in found.items()}
    assert told == wanted, {key: [payload[:10] for _, payload in story] for key, story in told.items() if story != wanted.get(key)}
    return found


def write(folder: Path) -> None:
    with far_ends() as (receiver, remote):
        cluster = NodesApart(4, directory=folder, at_once=True, receiver=receiver, remote=remote, is_strict=True)
        try:
            cluster.await_ready()
            cluster.await_copies()
            put(cluster.nodes[0], "acme", token=operator().token)
            write_failures(cluster, receiver, remote)
            receiver.close()
            write_outage(cluster)
        finally:
            cluster.kill()
    with running(shutil.copytree(folder, folder.with_name("handed-over-copy"))) as (cluster, receiver, _):
        released = {"events": await_waiting_events(receiver), "letters": all_letters(bearer(cluster.nodes[0], operator().token))}
    (folder / RELEASED).write_text(json.dumps(released))


def write_failures(cluster: Cluster, receiver: Receiver, remote: SpawnedBroker) -> None:
    admin = bearer(cluster.nodes[0], operator().token)
    receiver.answer = lambda request: STATUSES.get(request.events[0]["clientid"][:-1], 200)
    until(lambda: admin.get("/api/v1/bridges"), lambda found: "connected" in [of["state"] for of in found], "the bridge is up")
    publish(cluster.nodes[0], None, "camera", "out/large", [LARGE.decode()])
    admitted(remote, V5, "far")[0].publish(DEEP, b"deep", qos=1)
    for place in FAILING:
        for tenant in TENANTS:
            publish(cluster.nodes[place], tenant, f"rejected{place}", "event/rejected", ["rejected"])
            publish(
                cluster.nodes[place], tenant, f"waiting{place}", "event/waiting", PAYLOADS if place == LEAVER else PAYLOADS[:-1]
            )

    def set_aside() -> tuple[int, int]:
        # A failure counts as one client's only while the events of others arrive.
        for place in FAILING:
            publish(cluster.nodes[place], None, "good", "event/good", [""])
        return sum(of["count"] for of in admin.get(LETTERS)), sum(of["waiting_clients"] for of in admin.get("/api/v1/webhooks"))

    clients = len(FAILING) * len(TENANTS)
    until(set_aside, lambda counts: counts == (clients + 2, clients), "the letters and the waiting clients are set aside", 90)


def write_outage(cluster: Cluster) -> None:
    def publish_at(place: int, payloads: list[str]) -> None:
        for tenant in TENANTS:
            for name, topic in TOPICS.items():
                publish(cluster.nodes[place], tenant, f"{name}{place}", topic, payloads)

    for place in cluster.places:
        publish_at(place, PAYLOADS if place == LEAVER else PAYLOADS[:-1])
    cluster.nodes.pop().stop()
    cluster.await_votes()
    shutil.rmtree(cluster.directory / str(LEAVER))
    for place in cluster.places:
        publish_at(place, PAYLOADS[-1:])
    for tenant in TENANTS:
        publish(cluster.nodes[0], tenant, "waiting0", "event/waiting", PAYLOADS[-1:])


def verify(release: Path, folder: Path) -> None:
    released = json.loads((folder / RELEASED).read_text())
    with running(folder) as (cluster, receiver, remote):
        admin = bearer(cluster.nodes[0], operator().token)
        for key, events in await_waiting_events(receiver).items():
            assert_kept(released["events"][key], events)
        assert_kept(released["letters"], all_letters(admin))
        verify_letters(cluster, receiver, remote)
        if release not in BEFORE_0_7:
            assert sum(of["count"] for of in admin.get("/api/v1/outputs") if of["name"] == "webhook/lonely") == len(PAYLOADS)


def assert_kept(released: list[dict], found: list[dict]) -> None:
    """A later release may add fields."""
    assert [{key: new.get(key) for key in old} for old, new in zip(released, found, strict=True)] == released


def verify_letters(cluster: Cluster, receiver: Receiver, remote: SpawnedBroker) -> None:
    admin = bearer(cluster.nodes[0], operator().token)
    (near, _), (far, _) = admitted(cluster.nodes[0], V5, "near"), admitted(remote, V5, "far")
    near.subscribe("in/#", 1)
    far.subscribe("out/#", 1)
    until(lambda: admin.get("/api/v1/bridges"), lambda found: "connected" in [of["state"] for of in found], "the bridge is up")
    sent = {HOOK: 0, HUB: 0}
    for of in admin.get(LETTERS):
        sent[of["source"]] += admin.post(f"{LETTERS}/resend", source=of["source"], node=of["node"])["sent"]
    assert sent == {HOOK: len(FAILING) * len(TENANTS), HUB: 2}
    assert [(each.topic, each.payload) for each in (near.expect_message(), far.expect_message())] == [
        (DEEP, b"deep"),
        ("out/large", LARGE),
    ]
    rejected = {key: [event["payload"] for event in events] for key, events in stories(receiver).items() if "rejected" in key}
    assert rejected == {f"{tenant}/rejected{place}": ["rejected"] for tenant in TENANTS for place in FAILING}
    assert admin.get(LETTERS) == []
