# SPDX-License-Identifier: Apache-2.0
"""An operator puts things right on a single broker, and that outlasts a crash."""

import pytest
import yaml

from harness import V5
from harness import wire as packets
from harness.auth.plant import Devices, publish_numbered, settings
from harness.http import MQTT, Api
from harness.login import bearer
from harness.sessions import leave
from operations.api.routes import events, publish

QUEUE, BANS = "/api/v1/client/queue", "/api/v1/bans"


@pytest.fixture
def start(spawn, tmp_path):
    blocks, token = settings(tmp_path)

    def started(store):
        arguments = [f"--storage-way={store}", f"--storage-path={tmp_path}/db"]
        node = spawn(conf=yaml.safe_dump(blocks), level="info", arguments=arguments)
        return node, bearer(node, token)

    return started


def waiting(admin, name):
    found, start = [], 0
    while start is not None:
        page = admin.get(QUEUE, id=name, page_size=100, **{"from": start})
        found += [(int(of["payload"]), of["packet_id"] is not None) for of in page["items"]]
        start = page["next"]
    return found


@pytest.mark.parametrize(("store", "is_online"), [("memory", True), ("redb", True), ("fjall", False)])
def test_a_long_queue_is_paged_through_and_purged(start, store, is_online):
    node, admin = start(store)
    flying = 2 if is_online else 0
    with Devices() as devices:
        client = devices.connect(node, "..", "plant/a", block=packets.properties(session_expiry=600, receive_maximum=2))
        if not is_online:
            leave(client)
        publisher = devices.connect(node, "publisher")
        publish_numbered(publisher, "plant/a", 2500, size=500)
        assert waiting(admin, "..") == [(number, number < flying) for number in range(2500)]
        assert admin.delete(QUEUE, id="..") == {"purged": 2500 - flying, "complete": True}
        assert admin.get("/api/v1/client", id="..")["client"]["dropped"] == 2500 - flying
        publisher.publish("plant/a", b"9999", qos=1)
        if store != "memory":
            node.kill()
            node, admin = start(store)
            client = devices.connect(node, "..")
        assert [int(client.expect_message().payload) for _ in range(flying + 1)] == [*range(flying), 9999]
        admin.delete("/api/v1/client/session", id="..")
        client.expect_refused(0x98)
        admin.request("GET", QUEUE, id="..").expect(404)


def test_a_banned_range_is_refused_before_its_login(start):
    def connack(source):
        wire = packets.Wire(node, V5, source=source)
        wire.send(packets.connect(V5, "scanner", username="nobody"))
        return wire.expect(packets.CONNACK).reason

    node, admin = start("fjall")
    admin.post(BANS, {"kind": "address", "value": "127.0.9.77/24", "reason": "a scanner", "seconds": 600})
    node.kill()
    node, admin = start("fjall")
    assert [(of["value"], of["reason"]) for of in admin.get(BANS)["items"]] == [("127.0.9.0/24", "a scanner")]
    assert (connack("127.0.9.1"), connack("127.0.8.1")) == (0x8A, 0x86)
    assert [of["username"] for of in admin.get(f"{MQTT}/disconnects")] == ["nobody"] * 2
    admin.request("DELETE", BANS, kind="address", value="127.0.9.1").expect(404)
    admin.delete(BANS, kind="address", value="127.0.9.0/24")
    assert connack("127.0.9.1") == 0x86
    admin.request("POST", BANS, {"kind": "username", "value": "eve", "second": 60}).expect(400)


def test_subscribers_are_found_among_more_filters_than_one_step_reads(spawn):
    api = Api(spawn(level="info"))
    gateway, _ = packets.opened(api.broker)
    filters = [f"gateway/{number}" for number in range(6000)]
    filters[::2500] = matching = ["gateway/x", "gateway/+", "gateway/#"]
    gateway.send(packets.subscribe(V5, 1, *((each, 0) for each in filters)))
    gateway.expect(packets.SUBACK)
    assert [of["filter"] for of in api.get("/api/v1/topics/subscribers", topic="gateway/x")["items"]] == matching
    leave(gateway)


def test_a_publish_names_the_fields_that_it_ignored(api):
    assert "ignored_fields" not in publish(api, "a", "on")
    answer = api.post(f"{MQTT}/message", {"topic_name": "a", "paylaod": "on", "properties": {"expiry": 5}})
    assert (answer["payload"], answer["ignored_fields"]) == ("", ["paylaod", "properties.expiry"])
    assert "topic_name" in api.request("POST", f"{MQTT}/message", {"topic": "a"}).json["detail"]


def test_a_misspelt_payload_deletes_no_retained_value(api):
    def send(**fields):
        return api.request("POST", f"{MQTT}/message", {"topic_name": "misspelt", "retain": True, "qos": 1, **fields})

    def is_kept():
        return api.get("/api/v1/prune/retained", filter="misspelt")["count"] == 1

    for deletion in ({}, {"payload": "", "sender": "script"}):
        send(payload="on").expect(200)
        refusal = send(paylaod="off")
        assert refusal.status == 400 and '"paylaod"' in refusal.json["detail"]
        send(properties={"payload": "off"}).expect(400)
        assert is_kept()
        send(**deletion).expect(200)
        assert not is_kept()


def test_traces_and_queues_need_a_login_on_loopback_too(api):
    api.get("/api/v1/client", id="x")
    api.request("POST", "/api/v1/traces", {"client_id": "x"}).expect(401)
    api.request("GET", QUEUE, id="x").expect(401)


@pytest.mark.full
def test_a_live_stream_ends_with_its_token(start, tmp_path):
    node, admin = start("memory")
    with events(admin, "#") as stream:
        (tmp_path / "tokens").write_text("# revoked\n")
        node.reload()
        assert list(stream) == []
