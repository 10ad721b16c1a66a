# SPDX-License-Identifier: Apache-2.0
"""Whether a cluster without load is at rest: ready, idle, quiet, and about as large as it was before the faults."""

import collections
import contextlib
import shutil
import time
from dataclasses import dataclass
from pathlib import Path

from harness.broker import cpu_ns, resident_bytes
from harness.cluster import TABLES

WINDOW_SECONDS = 4
MIB = 1 << 20


@dataclass(frozen=True)
class Usage:
    """Of one node, or the highest of all."""

    # the share of a core
    cpu: float
    memory: int
    # without those of clients, who may have gathered at one node, and those in fjall's bounded cache of open files
    descriptors: int
    disk: int

    def __str__(self):
        sizes = f"{self.memory // MIB} MiB of memory, {self.disk // MIB} MiB of disk"
        return f"{self.cpu:.0%} CPU, {self.descriptors} descriptors, {sizes}"

    @property
    def near(self):
        """The most that counts as near this usage. The engines' caches and journals fill up with the first traffic."""
        return Usage(1.5 * self.cpu + 0.05, self.memory + 128 * MIB, self.descriptors + 40, self.disk + 256 * MIB)


def descriptors_of(pid):
    # resolving a descriptor that has just been closed gives its own path
    files = [each.resolve() for each in Path(f"/proc/{pid}/fd").iterdir()]
    return sum(each.parent.name not in ("tables", "blobs") for each in files)


def disk_of(node):
    """Without the stores beyond its third, each of which counts as an average one. Among five nodes, copies spread unevenly."""
    stores = len(list(node.data.glob("store/replicas/*")))
    return shutil.disk_usage(node.disk).used * 3 // max(stores, 3)


def largest_directories(root):
    sizes = collections.Counter()
    for path in root.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            sizes[str(path.parent.relative_to(root))] += path.stat().st_blocks * 512
    return {name: size // MIB for name, size in sizes.most_common(15)}


def measure(testbed):
    """The highest usage of the members during a window, and the first line that each of them has logged in it."""
    nodes, began = testbed.members, time.monotonic()
    before = [(cpu_ns(node.process.pid), node.log.stat().st_size) for node in nodes]
    testbed.sleep(WINDOW_SECONDS)
    usages, logged = [], {}
    for node, (cpu_before, log_before) in zip(nodes, before, strict=True):
        pid = node.process.pid
        cpu = (cpu_ns(pid) - cpu_before) / 1e9 / (time.monotonic() - began)
        descriptors = descriptors_of(pid) - node.metric("clients_connected")
        usages.append((cpu, resident_bytes(pid, "RssAnon"), descriptors, disk_of(node)))
        with node.log.open(errors="replace") as log:
            log.seek(log_before)
            if line := log.readline():
                logged[node.name] = line.strip()
    return Usage(*map(max, zip(*usages, strict=True))), logged


def unrest(testbed, first):
    """Watches the cluster for a window. Returns its usage, and the ways in which it is not at rest."""
    usage, logged = measure(testbed)
    signs = [f"{name} still logs: {line}" for name, line in logged.items()]
    signs += [f"{name} is above {most}: {usage}" for name, most in vars(first.near).items() if getattr(usage, name) > most]
    for node in testbed.members:
        if disk_of(node) > first.near.disk:
            signs.append(f"{node.name} has these MiB on its disk: {largest_directories(node.data)}")
        if (answer := node.ask("/readyz?copies=complete"))[0] != 200 or answer[1]["store"] != "ok":
            signs.append(f"{node.name} is not ready: {answer}")
        if held := node.metric("corqtt_outbox_bytes"):
            signs.append(f"{node.name} has {held} bytes in its outboxes")
    for table in TABLES:
        if len({node.metric("corqtt_table_digest", table=table) for node in testbed.members}) > 1:
            signs.append(f"the nodes differ in their {table}")
    return usage, signs
