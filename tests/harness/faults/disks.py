# SPDX-License-Identifier: Apache-2.0
"""Small file systems, and the ways in which they fail. All need root."""

import contextlib
import os
import subprocess
from pathlib import Path

import pytest

from harness import V5
from harness.http import Api
from harness.wire import CONNACK, Wire, connect

STORES = ["fjall", "redb"]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="mounting a file system needs root")
needs_loop = pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="needs root and loop devices")


def run(*words):
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout


@contextlib.contextmanager
def mounted(folder, *words):
    (disk := Path(folder, "disk")).mkdir(exist_ok=True)
    run("mount", *words, disk)
    try:
        yield disk
    finally:
        run("umount", "--lazy", disk)


def tmpfs(folder, size):
    return mounted(folder, "-t", "tmpfs", "-o", f"size={size}", "tmpfs")


def ext4(folder, size):
    """Mounts the image in the folder, and makes one of that size if there is none."""
    if not (image := Path(folder, "ext4.img")).exists():
        image.touch()
        os.truncate(image, size)
        run("mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
    return mounted(folder, "-o", "loop,errors=remount-ro", image)


def written_bytes(disk):
    """What the kernel has sent to the device of a file system, with its journal."""
    run("sync", "--file-system", disk)
    device = os.stat(disk).st_dev
    return int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]) * 512


@contextlib.contextmanager
def immutable(folder):
    """On ext4, even open files take no writes meanwhile."""
    run("chattr", "-R", "+i", folder)
    try:
        yield
    finally:
        run("chattr", "-R", "-i", folder)


def state(broker):
    return Api(broker).get("/readyz")["store"]


def connack(broker, client_id, **settings):
    with contextlib.closing(Wire(broker, V5)) as wire:
        wire.send(connect(V5, client_id, **settings))
        return wire.expect(CONNACK)


def retained(broker, topic_filter, least=0):
    """The retained payloads by topic. The marker of their end overtakes a large set, so that needs its size as `least`."""
    with contextlib.closing(Wire(broker, V5)) as wire:
        wire.connect()
        wire.subscribe(topic_filter, amid_traffic=True)
        wire.subscribe("end-of-retained", amid_traffic=True)
        wire.publish("end-of-retained")
        found = {}
        while "end-of-retained" not in found or len(found) <= least:
            message = wire.expect_message()
            found[message.topic] = message.payload
        del found["end-of-retained"]
        return found
