# SPDX-License-Identifier: Apache-2.0
"""The backlogs of a release's cluster, with those of a node that has left it. test_kafka_buffers.py sends their records."""

from harness.releases.archives import SINCE_0_7, each_release, unpack
from releases.compatibility import handed_over


# CI reads the spools of the later releases in a single broker.
@each_release(handed_over.ARCHIVE, *SINCE_0_7)
def test_events_arrive_in_order_and_letters_can_be_sent_again(release, tmp_path):
    handed_over.verify(release, unpack(release / handed_over.ARCHIVE, tmp_path / "nodes"))
