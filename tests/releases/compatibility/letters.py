# SPDX-License-Identifier: Apache-2.0
"""Dead letters of a webhook and of a tenant's bridge, that bridge's queue, and the events of a tenant's client that wait apart.

Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness import V5
from harness.bridges.brokers import bridge, report, rule
from harness.broker import SpawnedBroker
from harness.http import Api
from harness.login import first_login, log_in
from harness.outputs.presence import until
from harness.problems import LETTERS, await_problem, letters
from harness.servers.receiver import Receiver, Request
from harness.servers.redis import store_flags
from harness.sessions import admitted
from harness.tenants import TENANTS, door, listeners, put
from harness.wire import Wire
from releases.compatibility.content import PROPERTIES, USER_PROPERTY, block

ARCHIVE = "letters.tar.xz"
# The letters as the release lists them, and the `webhook-id` of the rejected events.
LISTED = "listed.json"
HOOK, HUB = "webhook/backend", "bridge/hub"
# The receiver's answer, by the client of an event.
STATUSES = {"rejected": 422, "waiting": 500}
WAITING = ["first", "long " * 2000, "third"]
LARGE = b"large " * 200


@contextlib.contextmanager
def running(folder: Path, receiver: Receiver, remote: SpawnedBroker, **bridge_keys: object) -> Iterator[SpawnedBroker]:
    """The broker is killed at the end."""
    webhook = receiver.webhook(events=["message.publish", "client.disconnected"], topics=["event"], tenant="*")
    hub = bridge(remote.port, rule("out/#"), tenant="acme", notifications=False, **bridge_keys)
    conf = yaml.safe_dump({"events": {"webhooks": [webhook]}, "mqtt": {"bridges": [hub]}})
    flags = [*store_flags("redb", folder / "store"), "--node-name=single"]
    broker = SpawnedBroker(conf=conf, listeners=listeners(), arguments=flags, level="info")
    try:
        yield broker
    finally:
        broker.kill()


@contextlib.contextmanager
def far_ends() -> Iterator[tuple[Receiver, SpawnedBroker]]:
    remote = SpawnedBroker(level="info")
    try:
        with contextlib.closing(Receiver().open()) as receiver:
            yield receiver, remote
    finally:
        remote.kill()


def ids_of_rejected(requests: list[Request]) -> dict[str, str]:
    """By tenant."""
    rejected = [each for each in requests if each.events[0]["clientid"] == "rejected" and "topic" in each.events[0]]
    return {each.events[0].get("tenant", ""): each.headers["webhook-id"] for each in rejected}


def listed(admin: Api) -> dict[str, list[dict]]:
    return {source: admin.get(f"{LETTERS}/messages", source=source)["items"] for source in (HOOK, HUB)}


def write(folder: Path) -> None:
    clients: dict[tuple, Wire] = {}
    with far_ends() as (receiver, remote), running(folder, receiver, remote, max_packet_size=len(LARGE)) as broker:
        receiver.answer = lambda request: STATUSES.get(request.events[0]["clientid"], 200)
        admin = first_login(broker)

        def publish(tenant: str | None, name: str, payload: bytes, topic: str = "event", **more: object) -> None:
            if (tenant, name) not in clients:
                clients[tenant, name] = admitted(door(broker, tenant), V5, name, clean=True, block=None)[0]
            assert clients[tenant, name].publish(topic, payload, qos=1, **more).reason < 0x80

        def webhook() -> dict:
            return admin.get("/api/v1/webhooks")[0]

        def others_go_on(fact: object) -> object:
            """A failure counts as one client's only while the events of others arrive."""
            publish(None, "good", b"")
            return fact

        for name in TENANTS[1:]:
            put(broker, name)
        for count, tenant in enumerate(TENANTS, 1):
            publish(tenant, "rejected", b"rejected")
            until(lambda count=count: others_go_on(len(letters(admin, HOOK)) == count), "the event is a dead letter")
        for payload in WAITING:
            publish("acme", "waiting", payload.encode())
        until(lambda: others_go_on(webhook()["waiting_clients"]), "the failing client waits apart")

        report(broker)
        publish("acme", "good", LARGE, "out/large", retain=True, block=block())
        await_problem(broker, "the bridge hub has dead letters")
        remote.kill()
        report(broker, lambda found: found["state"] != "connected")
        publish("acme", "good", b"queued", "out/queued")
        (folder / LISTED).write_text(json.dumps({"letters": listed(admin), "ids": ids_of_rejected(receiver.requests)}))


def verify(folder: Path) -> None:
    released = json.loads((folder / LISTED).read_text())
    with far_ends() as (receiver, remote):
        far, _ = admitted(remote, V5, "far")
        # with Retain As Published
        far.subscribe("out/#", 0x08 | 1)
        with running(folder, receiver, remote) as broker:
            admin = log_in(broker)
            for source, found in listed(admin).items():
                assert len(found) == {HOOK: len(TENANTS), HUB: 1}[source]
                assert all(old.items() <= new.items() for old, new in zip(released["letters"][source], found, strict=True))
            verify_bridge(admin, far)
            verify_webhook(admin, receiver, released["ids"])


def verify_bridge(admin: Api, far: Wire) -> None:
    queued = far.expect_message()
    assert (queued.topic, queued.payload) == ("out/queued", b"queued")
    assert admin.post(f"{LETTERS}/resend", source=HUB)["sent"] == 1
    letter = far.expect_message()
    assert (letter.topic, letter.payload, letter.retain) == ("out/large", LARGE, True)
    assert {name: letter.properties.get(name) for name in PROPERTIES} == PROPERTIES
    assert USER_PROPERTY in letter.properties["user_property"]


def verify_webhook(admin: Api, receiver: Receiver, ids: dict[str, str]) -> None:
    def story() -> list[tuple]:
        events = [each for each in receiver.events if each["clientid"] == "waiting"]
        return [(each["tenant"], each.get("payload") or each["reason"]) for each in events]

    # The ledger has the client, which was connected at the kill.
    until(lambda: ("acme", "node_down") in story(), "the waiting client's events have come")
    assert story() == [("acme", each) for each in (*WAITING, "node_down")], [what[:10] for _, what in story()]

    # Only the namespace behind a letter ties it to its tenant.
    admin.delete("/api/v1/tenants/bolt")
    assert admin.post(f"{LETTERS}/resend", source=HOOK)["sent"] == 2
    assert ids_of_rejected(receiver.accepted) == {tenant: ids[tenant] for tenant in ("", "acme")}
