# SPDX-License-Identifier: Apache-2.0
"""A machine whose clock is wrong, through libfaketime."""

import uuid

import yaml

from harness.backup import Operator
from harness.servers.redis import store_flags

FAKETIME = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"
DAY, MINUTES = 86_400, 600
STEP = "the clock was set after a reboot"


class Clock:
    """The wall clock of the processes that have `environment`."""

    def __init__(self, folder):
        self.folder = folder
        self.environment = {
            "LD_PRELOAD": FAKETIME,
            "FAKETIME_TIMESTAMP_FILE": f"{folder}/clock",
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
        }

    def set_clock(self, seconds):
        (self.folder / "new").write_text(f"{seconds:+}")
        (self.folder / "new").replace(self.folder / "clock")


class Machine(Clock):
    def __init__(self, spawn, folder, store):
        super().__init__(folder)
        self.spawn, self.store = spawn, store
        self.operator = Operator(folder)
        self.boot(0)

    def boot(self, seconds):
        (self.folder / "boot_id").write_text(f"{uuid.uuid4()}\n")
        self.set_clock(seconds)

    def start(self):
        faked = [f"{name}={value}" for name, value in self.environment.items()]
        mount = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec env "$@"'
        prefix = ["unshare", "--mount", "sh", "-c", mount, self.folder / "boot_id", *faked]
        conf = yaml.safe_dump(self.operator.settings)
        return self.spawn(
            conf=conf, arguments=store_flags(self.store, self.folder / "store"), prefix=prefix, level="info", runtime="epoll"
        )
