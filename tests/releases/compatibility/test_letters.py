# SPDX-License-Identifier: Apache-2.0
"""Dead letters and waiting events that a release has stored."""

from harness.releases.archives import RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release, unpack
from releases.compatibility import kafka_letters, letters


@each_release(letters.ARCHIVE, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_waiting_events_arrive_and_dead_letters_can_be_sent_again(release, tmp_path):
    letters.verify(unpack(release / letters.ARCHIVE, tmp_path / "site"))


@each_release(kafka_letters.ARCHIVE)
def test_the_records_that_kafka_has_rejected_are_listed(release, tmp_path):
    kafka_letters.verify(unpack(release / kafka_letters.ARCHIVE, tmp_path / "site"))
