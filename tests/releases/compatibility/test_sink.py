# SPDX-License-Identifier: Apache-2.0
"""A sink goes on with the queue, the dead letters and the progress that a release has stored."""

import contextlib

from harness.releases.archives import RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release, unpack
from harness.servers.databases import Postgres
from releases.compatibility import sink


@each_release(sink.ARCHIVE, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_a_sink_writes_each_message_of_a_store_or_a_backup_once(release, tmp_path):
    folder = unpack(release / sink.ARCHIVE, tmp_path / "sink")
    with contextlib.closing(Postgres()) as server:
        sink.verify_store(folder, server)
        sink.verify_backup(release, folder, server)
