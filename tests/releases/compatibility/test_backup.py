# SPDX-License-Identifier: Apache-2.0
"""This build restores the backups of earlier ones."""

import lzma

from harness import V5
from harness.backup import corqtt
from harness.login import log_in
from harness.releases.archives import RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release
from harness.servers.redis import store_flags
from harness.sessions import resumed
from releases.compatibility import bans, tenancy
from releases.compatibility.content import Content


@each_release("backup.xz", RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_the_backup_of_a_cluster_is_restored(release, spawn, tmp_path):
    flags = store_flags("redb", tmp_path)
    corqtt("restore", "-", *flags, stdin=lzma.decompress((release / "backup.xz").read_bytes()))
    broker = spawn(arguments=flags, listeners=tenancy.listeners())
    Content("saved", [broker]).verify()
    bans.verify(release, "saved", [broker])
    tenancy.verify(release, "saved", [broker])
    resumed(broker, V5, "moving")
    log_in(broker)
    broker.kill()
