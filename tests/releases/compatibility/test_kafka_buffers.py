# SPDX-License-Identifier: Apache-2.0
"""The records that a release has left in its buffer, or among its dead letters, reach Kafka."""

import base64
import collections
import contextlib

import pytest

from harness import unique
from harness.releases.archives import BEFORE_0_3, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, each_release, unpack
from harness.servers.kafka import Kafka
from harness.waiting import await_fact
from releases.compatibility import handed_over, kafka_letters, services


@pytest.fixture(scope="session")
def kafka():
    with contextlib.closing(Kafka()) as server:
        yield server


def sent(kafka, archive, folder, is_complete=lambda _records: True, *, sequence=False):
    """The records that a broker on this fixture sends. The bridged messages must be among them, and then the stored will."""
    topic = unique("released")
    kafka.create(topic)
    # those releases did not store the will's login, without which it may not be published
    expected = [*services.BRIDGED, *([] if archive.parent in BEFORE_0_3 else [b"of ann"])]

    def records():
        return [record.json for record in kafka.read(topic)]

    def payloads():
        return [base64.b64decode(record["payload"]) for record in records() if record["action"] == "publish"]

    with services.running(unpack(archive, folder), kafka.address(), topic, sequence=sequence):
        await_fact(lambda: len(payloads()) >= len(expected) and is_complete(records()), "Kafka has the records")
    assert payloads() == expected
    return records()


@each_release(services.ARCHIVE, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5)
def test_a_releases_buffer_is_sent(release, kafka, tmp_path):
    sent(kafka, release / services.ARCHIVE, tmp_path / "services")


@each_release(services.SEQUENCE_ARCHIVE, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5)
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


@pytest.mark.full
@each_release(handed_over.ARCHIVE)
def test_a_releases_cluster_sends_its_records_and_those_of_a_node_that_has_left(release, kafka, tmp_path):
    topics = {"pump": unique("released"), "valve": unique("routed")}
    for topic in topics.values():
        kafka.create(topic)
    places = range(handed_over.LEAVER + 1)

    def stories(name):
        found = collections.defaultdict(list)
        for record in (record.json for record in kafka.read(topics[name])):
            if record["action"] == "publish" and record["clientid"].startswith(name):
                found[record.get("tenant"), record["clientid"], record["node"]].append(base64.b64decode(record["payload"]).decode())
        return found

    folder = unpack(release / handed_over.ARCHIVE, tmp_path / "nodes")
    with handed_over.running(folder, kafka=kafka.address(), topic=topics["pump"], routed=topics["valve"]):
        for name in topics:
            wanted = {(of, f"{name}{at}", f"node{at + 1}"): handed_over.PAYLOADS for of in handed_over.TENANTS for at in places}
            count = len(wanted) * len(handed_over.PAYLOADS)
            await_fact(lambda name=name, count=count: sum(map(len, stories(name).values())) >= count, "Kafka has the records")
            assert stories(name) == wanted


@pytest.mark.full
@each_release(kafka_letters.ARCHIVE)
def test_a_releases_dead_letters_are_resent(release, kafka, tmp_path):
    kafka_letters.verify_resent(unpack(release / kafka_letters.ARCHIVE, tmp_path / "letters"), kafka)
