# SPDX-License-Identifier: Apache-2.0
"""An MQTT bridge goes on with the session that a release has stored."""

import contextlib

import pytest
import yaml

from harness.bridges.brokers import bridge, report, rule
from harness.broker import SpawnedBroker
from harness.http import Api
from harness.releases.archives import BEFORE_0_7, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release, unpack
from harness.servers.redis import store_flags
from harness.waiting import await_fact
from releases.compatibility import mqtt_bridge


@each_release(mqtt_bridge.ARCHIVE, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_a_bridge_forwards_each_stored_message_once(release, tmp_path):
    mqtt_bridge.verify(unpack(release / mqtt_bridge.ARCHIVE, tmp_path / "site"))


@each_release(mqtt_bridge.ARCHIVE, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_a_bridge_keeps_its_client_id_also_after_a_start_without_it(release, tmp_path, spawn):
    folder, remote = unpack(release / mqtt_bridge.ARCHIVE, tmp_path / "site"), spawn()
    flags = [*store_flags("fjall", folder / "store"), "--node-name=single"]
    client_id = "corqtt-hub" if release in BEFORE_0_7 else (folder / mqtt_bridge.CLIENT_ID).read_text()
    hub = bridge(remote.port, rule("out/#"))
    # The second start without it finds an empty queue. That ends a session with a generated id, which depends on the machine.
    for bridges in [[], [hub]] * (2 if release in BEFORE_0_7 else 1):
        with contextlib.ExitStack() as stack:
            site = SpawnedBroker(conf=yaml.safe_dump({"mqtt": {"bridges": bridges}}), arguments=flags, shards=2)
            stack.callback(site.stop)
            if bridges:
                found = report(site, lambda found: found["state"] == "connected" and found["queued"] == 0)
                assert found["client_id"] == client_id
                assert Api(remote).get("/api/v1/client", id=client_id)["client"]
            else:
                await_fact(lambda site=site: "out/#" not in mqtt_bridge.filters_of(site), "the session takes nothing more")


@pytest.fixture
def records(release, tmp_path):
    return unpack(release / mqtt_bridge.RECORDS_ARCHIVE, tmp_path / "stores")


@each_release(mqtt_bridge.RECORDS_ARCHIVE)
def test_a_bridge_keeps_mqtt_5_and_its_generated_id(records, spawn):
    mqtt_bridge.verify_version_5(records / "version-5", spawn())


@each_release(mqtt_bridge.RECORDS_ARCHIVE)
def test_a_bridge_of_an_older_release_keeps_its_name_as_its_id(records, spawn):
    mqtt_bridge.verify_named(records / "named", spawn())


@pytest.mark.full
@each_release(mqtt_bridge.RECORDS_ARCHIVE)
def test_a_remote_that_had_lost_its_session_gets_the_retained_messages(records):
    mqtt_bridge.verify_owed(records / "owed")


@pytest.mark.full
@each_release(mqtt_bridge.RECORDS_ARCHIVE)
def test_a_topic_whose_changes_had_crossed_is_fetched(records):
    mqtt_bridge.verify_difference(records / "difference")
