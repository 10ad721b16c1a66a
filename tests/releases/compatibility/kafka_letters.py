# SPDX-License-Identifier: Apache-2.0
"""Records that Kafka has rejected as too large, from outside the tenants and from inside one. Writing them needs a Kafka.

Fixtures are written once, so the names and messages here must not change.
"""

import base64
import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness.backup import operator
from harness.broker import SpawnedBroker
from harness.login import bearer
from harness.ports import free_ports
from harness.problems import LETTERS, letters
from harness.servers.kafka import Kafka
from harness.servers.redis import store_flags
from harness.tenants import listeners, put
from harness.transport import LOOPBACK
from harness.waiting import until
from releases.compatibility.handed_over import TENANTS, assert_kept, publish

ARCHIVE = "kafka-letters.tar.xz"
# The letters as the release lists them.
LISTED = "listed.json"
KAFKA_TOPIC = "rejecting"
SOURCE = f"kafka/{KAFKA_TOPIC}"
LARGE = "large " * 1000


@contextlib.contextmanager
def running(folder: Path, address: str) -> Iterator[SpawnedBroker]:
    """The broker is killed at the end."""
    keys = {"kafka-options": {"brokers": [address], "topic": KAFKA_TOPIC}, "extra-fields": True}
    (bridge := folder.parent / "bridge.yml").write_text(yaml.safe_dump(keys))
    conf = yaml.safe_dump({"bridge-way": 1, "bridge-path": str(bridge), **operator().settings})
    flags = [*store_flags("fjall", folder / "store"), "--node-name=single"]
    broker = SpawnedBroker(conf=conf, listeners=listeners(), arguments=flags, shards=2, level="info")
    try:
        yield broker
    finally:
        broker.kill()


def listed(broker: SpawnedBroker) -> list[dict]:
    found = letters(bearer(broker, operator().token), SOURCE)
    return [{key: value for key, value in letter.items() if key != "bytes"} for letter in found]


def write(folder: Path) -> None:
    with contextlib.closing(Kafka()) as kafka:
        kafka.create(KAFKA_TOPIC, settings={"max.message.bytes": len(LARGE)})
        with running(folder, kafka.address()) as broker:
            put(broker, "acme", token=operator().token)
            for tenant in TENANTS:
                publish(broker, tenant, "camera", "picture", [LARGE, "small"])
            found = until(lambda: listed(broker), lambda found: len(found) == len(TENANTS), "the records are dead letters")
            (folder / LISTED).write_text(json.dumps(found))
            # A clean stop, so that no record is still in its spool.
            broker.stop()


def verify(folder: Path) -> None:
    """Kafka is away."""
    with running(folder, f"{LOOPBACK}:{free_ports(1)[0]}") as broker:
        found = listed(broker)
        assert_kept(json.loads((folder / LISTED).read_text()), found)
        assert [(each["client_id"], each["topic"], each["payload"]) for each in found] == [("camera", "picture", LARGE)] * 2
        # Only the namespace behind a letter ties it to its tenant.
        bearer(broker, operator().token).delete("/api/v1/tenants/acme")
        until(lambda: listed(broker), found[:1].__eq__, "the tenant's letter is gone")


def verify_resent(folder: Path, kafka: Kafka) -> None:
    kafka.create(KAFKA_TOPIC)
    with running(folder, kafka.address()) as broker:
        assert bearer(broker, operator().token).post(f"{LETTERS}/resend", source=SOURCE)["sent"] == len(TENANTS)
    records = [record.json for record in kafka.read(KAFKA_TOPIC) if record.json["action"] == "publish"]
    found = [(each.get("tenant"), each["clientid"], each["topics"], base64.b64decode(each["payload"]).decode()) for each in records]
    assert found == [(tenant, "camera", ["picture"], LARGE) for tenant in TENANTS]
