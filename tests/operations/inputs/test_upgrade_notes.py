# SPDX-License-Identifier: Apache-2.0
"""`--check` names each change since 0.7.0 at the sites that it can affect, and at no new site."""

import pytest

from harness.command_line import check

BRIDGE = "mqtt: {{bridges: [{{name: hub, address: 'mqtt://127.0.0.1:1', protocol: '{}', topics: [{{filter: a, qos: {}}}]}}]}}"
CLUSTER = "cluster: {{members: ['127.0.0.1:1'], raft-bootstrap: true, replicas: {}}}"
WEBHOOK = "events: {webhooks: [{name: a, url: 'http://127.0.0.1:1'}]}"
USERS = "auth: {{way: username, datasource: file, conf-path: users.yml}}\nmqtt: {{limits: {{memory-max: {}}}}}"
WINDOW = "mqtt: {{shared: {{groups: {{a: {}}}, windows: {{a: 10}}}}}}"
FILES = {
    "kafka.yml": "kafka-options: {brokers: ['127.0.0.1:1'], topic: a}",
    "users.yml": "password-hash: 0\nusers:\n" + "".join(f"  u{number}: {{password: a}}\n" for number in range(5000)),
}
# the words of a note, settings that get it, and settings that do not
NOTES = [
    ("has expired is no longer sent again", "", None),
    ("write mqtt.shared.max-attempts: 0", "", "mqtt: {shared: {max-attempts: 0}}"),
    ("group a: one key takes", WINDOW.format("hash-topic"), WINDOW.format("sticky")),
    ("dead-letter-bytes now limits only", "events: {dead-letter-bytes: 1MiB}", ""),
    ("becomes a dead letter at once", WEBHOOK, ""),
    ("a webhook stays up", WEBHOOK, ""),
    ("Kafka are now logged as WARN", "bridge-way: 1\nbridge-path: kafka.yml", WEBHOOK),
    ("hub: over MQTT 3", BRIDGE.format("3.1.1", 1), BRIDGE.format("5", 1)),
    ("retained messages leave a part", "mqtt: {limits: {memory-max: 1GiB}}", "mqtt: {limits: {memory-max: 2GiB}}"),
    ("reading 5000 users takes", USERS.format("64MiB"), USERS.format("1GiB")),
    ("has no --dismiss", CLUSTER.format(3), ""),
    ("declared dead before dead-node-timeout", CLUSTER.format(3), CLUSTER.format(1)),
]


@pytest.mark.parametrize(("words", "affected", "unaffected"), NOTES, ids=[words for words, *_ in NOTES])
def test_a_change_is_named_where_it_can_matter(tmp_path, words, affected, unaffected):
    def is_named(settings):
        for name, text in (FILES | {"corqtt.yml": f"storage-path: store\n{settings}"}).items():
            (tmp_path / name).write_text(text)
        status, report = check(tmp_path, "--conf=corqtt.yml")
        assert status == 0, report
        return words in report

    assert not is_named(affected)
    (tmp_path / "store").mkdir()
    assert is_named(affected)
    assert unaffected is None or not is_named(unaffected)


@pytest.mark.parametrize("way", ["fjall", pytest.param("redb", marks=pytest.mark.full)])
def test_a_store_that_this_release_has_created_gets_no_note(spawn, tmp_path, way):
    flags, words = [f"--storage-way={way}", f"--storage-path={tmp_path}/store"], NOTES[0][0]
    spawn(arguments=flags).stop()
    assert words not in check(tmp_path, *flags)[1]
    # as 0.7.0 has left it
    (tmp_path / "store/created-by-0.8").unlink()
    spawn(arguments=flags).stop()
    assert words in check(tmp_path, *flags)[1]
