# SPDX-License-Identifier: Apache-2.0
"""A small machine: a home's load within 64 MiB of memory and 64 MB of disk, and what sensors write to flash in a day.

`home` has 100 devices with persistent sessions, 3,000 retained topics, 20 messages a second, a picture of 1.5 MB each
minute, and a restart every four minutes, by SIGTERM and SIGKILL in turn. It fails if anything is refused or lost.

`flash` retains 20 QoS 0 messages of 100 bytes a second, on all brokers at once. Each has an ext4 file system of its own, and the
figure is what the kernel has sent to that device.
"""

import argparse
import contextlib
import itertools
import os
import random
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from harness import V5, Deadline
from harness.broker import Broker, SpawnedBroker, resident_bytes
from harness.faults.disks import ext4, retained, written_bytes
from harness.servers.redis import store_flags
from harness.sessions import admitted
from harness.wire import Wire, opened

DEVICES, TOPICS, RATE = 100, 3000, 20
MEMORY_BYTES, DISK_BYTES, PICTURE_BYTES = 64 << 20, 64_000_000, 1_500_000
RESTART_SECONDS = 240
# The flags of each broker of `flash`.
FLASH = {"defaults": [], "storage-sync=1m": ["--storage-sync=1m"], "redb": ["--storage-way=redb"]}


def ticks(seconds: float) -> Iterator[int]:
    began = time.monotonic()
    for tick in range(int(seconds * RATE)):
        time.sleep(max(0.0, began + tick / RATE - time.monotonic()))
        yield tick


@contextlib.contextmanager
def cgroup(scale: int) -> Iterator[Path]:
    """A group with so many times `MEMORY_BYTES`: below this process's own with cgroup v1, and below the root with v2."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().split())
    if "memory" in own:
        group, limits = Path(f"/sys/fs/cgroup/memory{own['memory']}"), {"limit_in_bytes": scale * MEMORY_BYTES, "swappiness": 0}
    else:
        group, limits = Path("/sys/fs/cgroup"), {"max": scale * MEMORY_BYTES, "swap.max": 0}
    (group := group / f"corqtt-{os.getpid()}").mkdir()
    try:
        for name, value in limits.items():
            (group / f"memory.{name}").write_text(str(value))
        yield group
    finally:
        group.rmdir()


class Home:
    """The devices, and a hub that gets all they publish."""

    def __init__(self, count: int) -> None:
        self.count, self.topics = count, max(TOPICS, 3 * count)
        self.draw, self.values, self.messages = random.Random(1), dict[str, bytes](), 0
        self.devices: list[Wire] = []

    def connect(self, broker: Broker) -> None:
        for wire in self.devices:
            wire.close()
        self.devices = [admitted(broker, V5, f"device{number}")[0] for number in range(self.count)]
        self.hub, connack = admitted(broker, V5, "hub")
        assert connack.resumed == bool(self.values)
        if not self.values:
            self.hub.subscribe("home/#", 1)
            for number, wire in enumerate(self.devices):
                wire.subscribe(f"command/device{number}", 1)
            for number in range(self.topics):
                self.publish(number, 100, 1)

    def publish(self, number: int, size: int, qos: int) -> None:
        topic, payload = f"home/device{number % self.count}/{number}", self.draw.randbytes(size)
        answer = self.devices[number % self.count].publish(topic, payload, qos=qos, retain=True)
        assert answer is None or answer.reason == 0, f"refused: {answer}"
        # after a kill, the hub may get its last messages again
        while (message := self.hub.expect_message()).payload != payload:
            assert message.dup, message
        self.values[topic] = payload
        self.messages += 1


def home(minutes: float, store: str, devices: int) -> None:
    scale = 1 if devices <= DEVICES else 4
    with tempfile.TemporaryDirectory() as folder, ext4(folder, scale * DISK_BYTES) as disk, cgroup(scale) as group:
        prefix = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
        load, anonymous, disk_bytes = Home(devices), 0, 0
        parts = max(1, round(minutes * 60 / RESTART_SECONDS))
        for part in range(parts + 1):
            broker = SpawnedBroker(arguments=store_flags(store, disk / "store"), prefix=prefix, level="info", shards=4)
            try:
                assert retained(broker, "home/#", len(load.values)) == load.values, "retained messages are lost"
                load.connect(broker)
                for tick in ticks(minutes * 60 / parts * (part < parts)):
                    load.publish(load.draw.randrange(load.topics), 100, qos=int(tick % 4 == 0))
                    if tick % (60 * RATE) == 0:
                        load.publish(load.topics, PICTURE_BYTES, 1)
                    anonymous = max(anonymous, resident_bytes(broker.process.pid, "RssAnon"))
                    disk_bytes = max(disk_bytes, shutil.disk_usage(disk).used)
                # its acknowledgement also says that the QoS 0 messages are stored
                load.publish(0, 100, 1)
                refused = broker.metric("corqtt_messages_dropped_total") + broker.metric("corqtt_limits_reached_total")
                assert refused == 0, broker.metrics_page()
                if part % 2 == 0:
                    broker.stop()
            except BaseException:
                print(broker.log_tail())
                raise
            finally:
                broker.kill()
        print(f"{load.messages} messages and {parts} restarts; none refused or lost")
        print(f"at most {anonymous / 2**20:.1f} MiB of anonymous memory, and {disk_bytes / 1e6:.1f} MB of disk")


@contextlib.contextmanager
def mosquitto(disk: Path) -> Iterator[Wire]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    lines = [f"listener {port} 127.0.0.1", "allow_anonymous true", "user root", "persistence true", f"persistence_location {disk}/"]
    (conf := disk / "mosquitto.conf").write_text("\n".join([*lines, "log_dest none", ""]))
    with subprocess.Popen(["mosquitto", "-c", conf]) as process:
        try:
            deadline = Deadline("mosquitto listens")
            while True:
                with contextlib.suppress(ConnectionRefusedError):
                    wire = Wire(None, V5, socket.create_connection(("127.0.0.1", port)))
                    break
                deadline.pause()
            wire.connect()
            yield wire
        finally:
            process.terminate()


def flash(minutes: float) -> None:
    draw = random.Random(1)
    with contextlib.ExitStack() as stack:
        disks = {
            name: stack.enter_context(ext4(stack.enter_context(tempfile.TemporaryDirectory()), 1 << 30))
            for name in [*FLASH, "mosquitto"]
        }
        with contextlib.ExitStack() as running:
            wires = [running.enter_context(mosquitto(disks["mosquitto"]))]
            for name, flags in FLASH.items():
                store = [] if any("way" in flag for flag in flags) else ["--storage-way=fjall"]
                broker = SpawnedBroker(arguments=[*store, f"--storage-path={disks[name]}/store", *flags], level="info", shards=4)
                running.callback(broker.stop)
                wires.append(opened(broker)[0])
            for wire, number in itertools.product(wires, range(TOPICS)):
                wire.publish(f"home/{number}", draw.randbytes(100), qos=int(number == TOPICS - 1), retain=True)
            before = {name: written_bytes(disk) for name, disk in disks.items()}
            for _ in ticks(minutes * 60):
                topic, payload = f"home/{draw.randrange(TOPICS)}", draw.randbytes(100)
                for wire in wires:
                    wire.publish(topic, payload, retain=True)
            per_day = {name: (written_bytes(disk) - before[name]) * 1440 / minutes for name, disk in disks.items()}
        # it writes all its data every 30 minutes, as it does at its end
        per_day["mosquitto"] = (written_bytes(disks["mosquitto"]) - before["mosquitto"]) * 48
        for name, size in per_day.items():
            print(f"{name:16} {size / 1e9:6.3f} GB a day")


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh small", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("run", choices=("home", "flash"))
    parser.add_argument("--minutes", type=float, default=20, help="less than 30 for flash")
    parser.add_argument("--storage-way", choices=("fjall", "redb"), default="fjall", help="for home")
    parser.add_argument("--devices", type=int, default=DEVICES, help="for home; more get four times the memory and disk")
    arguments = parser.parse_args()
    if arguments.run == "home":
        home(arguments.minutes, arguments.storage_way, arguments.devices)
    else:
        flash(arguments.minutes)


if __name__ == "__main__":
    main()
