# SPDX-License-Identifier: Apache-2.0
"""The records that a release has left in its buffer reach Kafka."""

import base64

import pytest

from compatibility import services
from compatibility.archives import releases_with, unpack
from kafka.bridge import await_sent, until


@pytest.mark.parametrize("release", releases_with(services.ARCHIVE), ids=lambda path: path.name)
def test_a_releases_buffer_is_sent(release, kafka, tmp_path):
    kafka.create(services.KAFKA_TOPIC)

    def payloads():
        records = [record.json for record in kafka.read(services.KAFKA_TOPIC)]
        return [base64.b64decode(record["payload"]) for record in records if record["action"] == "publish"]

    with services.running(unpack(release / services.ARCHIVE, tmp_path / "services"), kafka.address()) as broker:
        await_sent(broker, len(services.BRIDGED))
        until(lambda: len(payloads()) >= len(services.BRIDGED), "Kafka has the records")
    assert payloads() == services.BRIDGED
