# SPDX-License-Identifier: Apache-2.0
"""A store with each layout of spools: a webhook's log, the list of a client that waits apart, and a list of dead letters.

Each has events from outside the tenants and from inside one.
Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness.backup import operator
from harness.broker import SpawnedBroker
from harness.login import bearer
from harness.problems import LETTERS, letters
from harness.servers.receiver import Receiver
from harness.servers.redis import store_flags
from harness.tenants import listeners, put
from harness.waiting import until
from releases.compatibility.handed_over import PAYLOADS, TENANTS, assert_kept, publish, stories
from releases.compatibility.letters import HOOK, STATUSES

ARCHIVE = "spools.tar.xz"
# Written when the format was new, before any release had it.
FORMAT_1 = Path(__file__).with_name("spools-format-1.tar.xz")
# The first event of each client as the writer has tried to send it, and the letters as it has listed them.
TRIED = "tried.json"


@contextlib.contextmanager
def running(folder: Path, receiver: Receiver) -> Iterator[SpawnedBroker]:
    """The broker is killed at the end."""
    webhook = receiver.webhook(events=["message.publish"], tenant="*")
    conf = yaml.safe_dump({"events": {"webhooks": [webhook]}, **operator().settings})
    flags = [*store_flags("redb", folder / "store"), "--node-name=single"]
    broker = SpawnedBroker(conf=conf, listeners=listeners(), arguments=flags, shards=2, level="info")
    try:
        yield broker
    finally:
        broker.kill()


def listed(broker: SpawnedBroker) -> list[dict]:
    found = letters(bearer(broker, operator().token), HOOK)
    return [{key: value for key, value in letter.items() if key != "bytes"} for letter in found]


def first_attempts(receiver: Receiver) -> dict[str, dict]:
    found: dict[str, dict] = {}
    for request in list(receiver.requests):
        (event,) = request.events
        found.setdefault(f"{event.get('tenant')}/{event['clientid']}", event | {"webhook-id": request.headers["webhook-id"]})
    return found


def write(folder: Path) -> None:
    with contextlib.closing(Receiver().open()) as receiver, running(folder, receiver) as broker:
        admin = bearer(broker, operator().token)
        receiver.answer = lambda request: STATUSES.get(request.events[0]["clientid"], 200)
        put(broker, "acme", token=operator().token)
        for tenant in TENANTS:
            publish(broker, tenant, "rejected", "event", PAYLOADS[:1])
            publish(broker, tenant, "waiting", "event", PAYLOADS)

        def set_aside() -> tuple[int, int]:
            # A failure counts as one client's only while the events of others arrive.
            publish(broker, None, "good", "event", [""])
            return len(listed(broker)), admin.get("/api/v1/webhooks")[0]["waiting_clients"]

        until(set_aside, (len(TENANTS), len(TENANTS)).__eq__, "the letters and the waiting clients are set aside")
        receiver.answer = lambda _request: 503
        for tenant in TENANTS:
            publish(broker, tenant, "pump", "event", PAYLOADS)
        names = {f"{tenant}/pump" for tenant in TENANTS}
        tried = until(lambda: first_attempts(receiver), lambda found: names <= found.keys(), "each client's event was tried")
        del tried["None/good"]
        (folder / TRIED).write_text(json.dumps({"events": tried, "letters": listed(broker)}))
        # A kill could leave a waiting client's events in the log as well as in its list.
        broker.stop()


def verify(folder: Path) -> None:
    tried = json.loads((folder / TRIED).read_text())
    with contextlib.closing(Receiver().open()) as receiver, running(folder, receiver) as broker:

        def payloads() -> dict[str, list[str]]:
            return {key: [event["payload"] for event in events] for key, events in stories(receiver).items()}

        wanted = {f"{tenant}/{name}": PAYLOADS for tenant in TENANTS for name in ("pump", "waiting")}
        until(payloads, wanted.__eq__, "the events have come")
        assert_kept(tried["letters"], listed(broker))
        assert bearer(broker, operator().token).post(f"{LETTERS}/resend", source=HOOK)["sent"] == len(TENANTS)
        assert payloads() == wanted | {f"{tenant}/rejected": PAYLOADS[:1] for tenant in TENANTS}
        assert_kept(list(tried["events"].values()), [stories(receiver)[key][0] for key in tried["events"]])
