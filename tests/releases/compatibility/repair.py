# SPDX-License-Identifier: Apache-2.0
"""A store that the release has repaired, with the finding and the scrubber's last pass in `damage.json`.

Fixtures are written once, so the names and messages here must not change.
"""

import contextlib
import json
import os
from collections.abc import Iterator
from pathlib import Path

from harness import V5
from harness.broker import SpawnedBroker
from harness.faults.scrubbing import own_scrub, scrub
from harness.servers.redis import store_flags
from harness.sessions import admitted, leave, payloads_so_far, resumed
from harness.wire import persistent
from releases.compatibility.content import FOREVER

ARCHIVE = "damage.tar.xz"
# What the release says of its scrubber.
REPORT = "report.json"
PAYLOADS = [b"message %d" % number for number in range(5)]
LOST = PAYLOADS[2]


@contextlib.contextmanager
def running(folder: Path) -> Iterator[SpawnedBroker]:
    """A finding names its file, so the store's path is relative. The broker is killed at the end."""
    flags = [*store_flags("fjall", Path("store")), "--node-name=single"]
    broker = SpawnedBroker(prefix=("env", f"--chdir={folder}"), arguments=flags, level="info")
    try:
        yield broker
    finally:
        broker.kill()


def write(folder: Path) -> None:
    folder.mkdir()
    with running(folder) as broker:
        sleeper, _ = admitted(broker, V5, "sleeper", **persistent(V5, FOREVER))
        sleeper.subscribe("queued", 1)
        leave(sleeper)
        publisher, _ = admitted(broker, V5, "publisher", clean=True, block=None)
        for payload in PAYLOADS:
            assert publisher.publish("queued", payload, qos=1).reason == 0
    (journal,) = folder.glob("store/fjall/*.jnl")
    with journal.open("r+b") as file:
        os.pwrite(file.fileno(), bytes(len(LOST)), file.read().index(LOST))
    with running(folder) as broker:
        assert scrub(broker)
        (folder / REPORT).write_text(json.dumps(own_scrub(broker)))


def verify(folder: Path) -> None:
    released = json.loads((folder / REPORT).read_text())
    with running(folder) as broker:
        found = own_scrub(broker)
        for old, new in zip(*([each["last_pass"], *each["findings"]] for each in (released, found)), strict=True):
            assert old.items() <= new.items()
        assert broker.metric("corqtt_damage_lost_messages_total") == 1
        sleeper, (publisher, _) = resumed(broker, V5, "sleeper"), admitted(broker, V5, "publisher")
        assert payloads_so_far(sleeper, publisher, "queued", 1) == [each for each in PAYLOADS if each != LOST]
        assert scrub(broker) == found["findings"]
