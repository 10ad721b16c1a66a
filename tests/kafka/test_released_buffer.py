# SPDX-License-Identifier: Apache-2.0
"""The records that a release has left in its buffer reach Kafka."""

import base64

from compatibility import services
from compatibility.archives import RELEASE_0_3, RELEASE_0_4, each_release, unpack
from harness import unique
from kafka.bridge import until


def sent(kafka, archive, folder, is_complete=lambda _records: True, *, sequence=False):
    """The records that a broker on this fixture sends. The bridged messages must be among them."""
    topic = unique("released")
    kafka.create(topic)

    def records():
        return [record.json for record in kafka.read(topic)]

    def payloads():
        return [base64.b64decode(record["payload"]) for record in records() if record["action"] == "publish"]

    with services.running(unpack(archive, folder), kafka.address(), topic, sequence=sequence):
        until(lambda: len(payloads()) >= len(services.BRIDGED) and is_complete(records()), "Kafka has the records")
    assert payloads() == services.BRIDGED
    return records()


@each_release(services.ARCHIVE, RELEASE_0_3, RELEASE_0_4)
def test_a_releases_buffer_is_sent(release, kafka, tmp_path):
    sent(kafka, release / services.ARCHIVE, tmp_path / "services")


@each_release(services.SEQUENCE_ARCHIVE, RELEASE_0_3, RELEASE_0_4)
def test_a_releases_buffer_is_sent_with_its_sequences(release, kafka, tmp_path):
    """The first two clients had left. The ledger has the two others."""
    clients = ("device", "heir", "mortal", "publisher")

    def sequences(records, action):
        return {record["clientid"]: record["sequence"] for record in records if record["action"] == action}

    def is_complete(records):
        return all(sequences(records, action).keys() == set(clients) for action in ("connect", "disconnect"))

    records = sent(kafka, release / services.SEQUENCE_ARCHIVE, tmp_path / "services", is_complete, sequence=True)
    came, went = sequences(records, "connect"), sequences(records, "disconnect")
    assert [name for name in clients if came[name] < went[name]] == list(clients)
