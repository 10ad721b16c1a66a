# SPDX-License-Identifier: Apache-2.0
"""The stores of a machine that was off for 1,000 days: after its reboot, and after its clock was set.

Each has a message for 50 years, whose payload is the true time of its expiry. Writing them needs root.
"""

import shutil
import time
from pathlib import Path

from harness import V5
from harness.broker import SpawnedBroker
from harness.faults.clock import DAY, STEP, Machine
from harness.sessions import admitted, leave
from harness.wire import persistent, properties
from releases.compatibility.content import FOREVER

ARCHIVE = "downtime.tar.xz"
STORES = ("rebooted", "clock-set")
DOWNTIME_SECONDS, EXPIRY_SECONDS = 1000 * DAY, 50 * 365 * DAY


def write(folder: Path) -> None:
    (work := folder / "machine").mkdir(parents=True)
    machine = Machine(SpawnedBroker, work, "redb")
    machine.boot(-DOWNTIME_SECONDS)
    broker = machine.start()
    try:
        device, _ = admitted(broker, V5, "device", **persistent(V5, FOREVER))
        device.subscribe("command", 1)
        leave(device)
        publisher, _ = admitted(broker, V5, "publisher", clean=True, block=None)
        expires_at = b"%d" % (time.time() - DOWNTIME_SECONDS + EXPIRY_SECONDS)
        assert publisher.publish("command", expires_at, qos=1, block=properties(message_expiry=EXPIRY_SECONDS)).reason == 0
        broker.stop()

        machine.boot(-DOWNTIME_SECONDS)
        (broker := machine.start()).stop()
        shutil.copytree(work / "store", folder / STORES[0])

        broker = machine.start()
        machine.set_clock(0)
        broker.await_line(STEP)
        broker.stop()
        shutil.copytree(work / "store", folder / STORES[1])
    finally:
        broker.kill()
    shutil.rmtree(work)
