# SPDX-License-Identifier: Apache-2.0
"""`mqtt.publisher-names`: each message names its publisher, and no publisher can choose those names."""


import pytest
import yaml

from harness import V5, V311, certificates
from harness.auth.publisher_names import (
    ACME,
    BY_CLIENT_ID,
    CLIENT_ID,
    FORGED,
    LISTENERS,
    LOGIN,
    OF_ANN,
    OPEN,
    OWN,
    SOURCE,
    USERNAME,
    NamedUsers,
    forged,
    login,
    names,
)
from harness.bridges.brokers import bridge, rule
from harness.cluster import running
from harness.ctl import Ctl
from harness.servers.redis import store_flags
from harness.sessions import HASTY, admitted, leave, resumed
from harness.transport import listener
from harness.waiting import until
from harness.wire import persistent, publish, will_of


@pytest.fixture
def site(tmp_path):
    with NamedUsers(tmp_path) as made:
        yield made


@pytest.fixture
def start(spawn, site):
    def start_node(mqtt=None, more=None, listeners=LISTENERS, **options):
        settings = site.settings | {"mqtt": {"publisher-names": ["meters/#"]} | (mqtt or {})} | (more or {})
        return spawn(conf=yaml.safe_dump(settings), listeners=listeners, **options)

    return start_node


def test_no_property_alias_will_or_request_forges_a_name(site, start):
    """Departs from [MQTT5-3.3.2-17] for the listed topics, and keeps it for the others."""
    node = start(shards=2)
    reader = site.reader(node)
    ann = site.client(node, "meter-1", "ann", will=will_of(V5, "meters/1/state", b"gone", forged()))
    for qos in range(3):
        ann.publish("meters/1", qos=qos, block=forged(content_type="text"))
        message = reader.expect_message()
        assert (names(message), message.properties["content_type"]) == (OWN + OF_ANN, "text")
    # all but the first of these take the fast path
    ann.send(publish(V5, "meters/1", b"x", block=forged()) * 50)
    assert [names(reader.expect_message()) for _ in range(50)] == [OWN + OF_ANN] * 50

    for topic in ("other", "", "meters/1", ""):
        ann.publish(topic, qos=1, block=forged(topic_alias=1))
    found = [(message.topic, names(message)) for message in (reader.expect_message() for _ in range(4))]
    assert found == [("other", FORGED)] * 2 + [("meters/1", OWN + OF_ANN)] * 2

    ann.reset()
    will = reader.expect_message()
    assert (will.payload, names(will)) == (b"gone", OWN + OF_ANN)

    site.api(node).post("/api/v1/mqtt/message", {"topic_name": "meters/1", "properties": {"user": FORGED}})
    assert names(reader.expect_message()) == [*OWN, (CLIENT_ID, "$bridge:$api")]
    with pytest.raises(AssertionError, match="connection refused"):
        site.client(node, "$bridge:$api", "ann")


def test_only_a_user_name_that_the_login_has_proved_is_given(site, start):
    node = start()
    reader = site.reader(node)
    will = will_of(V311, "meters/will")
    for client_id, at, settings, user in (
        ("old", LOGIN, login("ann"), [(USERNAME, "ann")]),
        ("nobody", OPEN, {"username": "ann"}, []),
        ("bob", BY_CLIENT_ID, login("bob") | {"username": "ann"}, []),
    ):
        client = site.client(node, client_id, None, at, V311, will=will, **settings)
        client.publish("meters/1", qos=1)
        findings = site.api(node).get("/api/v1/client", id=client_id)["findings"]
        (text,) = (each["text"] for each in findings if each["cause"] == "publisher-names")
        assert ('the user "ann"' if user else "has not proved its user name") in text
        client.reset()
        assert [names(reader.expect_message()) for _ in range(2)] == [[(CLIENT_ID, client_id), *user]] * 2


@pytest.mark.full
def test_a_certificate_gives_the_name_and_a_further_source_is_named(site, start):
    sources = [{"name": "fleet", "datasource": "file", "conf-path": str(site.users)}]
    listeners = [LISTENERS[LOGIN], ("mtls", listener("mtls", certificates.authority()))]
    node = start(more={"auth": {"sources": sources, "certificate-user": "cn"}}, listeners=listeners)
    reader = site.reader(node)
    site.client(node, "meter-1", "ann").publish("meters/1", qos=1, block=forged())
    assert names(reader.expect_message()) == [*OWN, *OF_ANN, (SOURCE, "fleet")]
    site.client(node, "meter-2", None, at=1, username="ann").publish("meters/2", qos=1)
    assert dict(names(reader.expect_message()))[USERNAME] == "client"


@pytest.mark.full
@pytest.mark.parametrize("version", [V311, V5])
def test_a_bridge_is_the_publisher_of_what_it_brings_in(site, start, spawn, wire, version):
    remote = spawn(listeners=LISTENERS[:1])
    node = start({"bridges": [bridge(remote.port, rule("meters/#", "in"), version=version)]})
    reader = site.reader(node)
    until(lambda: site.api(node).get("/api/v1/bridges")[0]["state"], "connected".__eq__, "the bridge is connected")
    until(lambda: remote.metric("subscriptions"), bool, "the bridge has subscribed")
    far = wire(V5, remote)
    far.connect("meter-1", username="ann")
    far.publish("meters/1", qos=1, block=forged())
    found = [pair for pair in names(reader.expect_message()) if pair[0] != "corqtt-via"]
    assert found == [*OWN * (version == V5), (CLIENT_ID, "$bridge:hub")]


@pytest.mark.full
def test_the_copy_of_a_birth_has_the_names(site, start):
    node = start({"publisher-names": ["$sparkplug/#"], "options": {"sparkplug-aware": True}})
    reader = site.reader(node, topic_filter="$sparkplug/#")
    site.client(node, "meter-1", "ann").publish("spBv1.0/plant/NBIRTH/line1", b"x", block=forged())
    assert names(reader.expect_message()) == OWN + OF_ANN


@pytest.mark.full
def test_queued_and_retained_messages_and_a_stored_will_have_the_names_after_a_crash(site, start, tmp_path):
    flags = store_flags("fjall", tmp_path / "store")
    node = start(arguments=flags)
    away = site.client(node, "away", "backend", **persistent(V5))
    away.subscribe("meters/queued", 1)
    leave(away)
    ann = site.client(node, "meter-1", "ann", will=will_of(V5, "meters/will", b"gone", forged()), will_retain=True)
    ann.publish("meters/queued", qos=1, block=forged())
    ann.publish("meters/retained", b"x", qos=1, retain=True, block=forged())
    node.kill()
    node = start(arguments=flags)
    away = site.client(node, "away", "backend", **persistent(V5))
    assert names(away.expect_message()) == OWN + OF_ANN
    for topic in ("meters/retained", "meters/will"):
        away.subscribe(topic, amid_traffic=True)
        message = away.expect_message()
        assert (message.topic, names(message)) == (topic, OWN + OF_ANN)


@pytest.mark.full
def test_a_reload_lists_a_tenants_topics_and_why_tells(site, start, tmp_path):
    node = start({"publisher-names": []})
    site.api(node).put("/api/v1/tenants/acme")
    readers = {at: site.reader(node, at) for at in (LOGIN, ACME)}
    writers = {at: site.client(node, "meter-1", "ann", at) for at in readers}

    def published():
        for writer in writers.values():
            writer.publish("meters/1", qos=1, block=forged())
        return [names(reader.expect_message()) for reader in readers.values()]

    assert published() == [FORGED, FORGED]
    for filters, wanted in ((["$tenants/acme/meters/#"], [FORGED, OWN + OF_ANN]), (["meters/+"], [OWN + OF_ANN] * 2)):
        settings = yaml.safe_load(node.conf.read_text())
        settings["mqtt"]["publisher-names"] = filters
        node.conf.write_text(yaml.safe_dump(settings))
        node.reload()
        until(published, wanted.__eq__, "the reload is applied")
    site.api(node).post("/api/v1/mqtt/message", {"tenant": "acme", "topic_name": "meters/1", "properties": {"user": FORGED}})
    assert names(readers[ACME].expect_message()) == [*OWN, (CLIENT_ID, "$bridge:$api")]
    client = site.api(node).get("/api/v1/client", id="meter-1", tenant="acme")["client"]
    assert client["publisher_names"] == {"filters": ["meters/+"], "username": "ann"}

    site.client(node, "old", "backend", version=V311).subscribe("#")
    ctl = Ctl(tmp_path, f"--url=http://{node.http[0]}:{node.http[1]}", f"--token-file={site.operator.token_file}")
    assert "without their publishers' names" in ctl.run("why", "old", status=None).stdout


@pytest.mark.full
def test_other_nodes_deliver_the_names_and_publish_the_will_of_a_dead_one(site, tmp_path):
    mqtt = {"publisher-names": ["meters/#"]}
    with running(tmp_path, listeners=LISTENERS[:1], mqtt=mqtt, more=site.settings, cluster=dict(HASTY)) as cluster:
        first, second, third = cluster.nodes
        reader, _ = admitted(first, V5, "reader", **login("backend"))
        reader.subscribe("meters/#", 1)
        leave(reader)
        will = will_of(V5, "meters/will", b"gone", forged())
        ann, _ = admitted(third, V5, "meter-1", clean=True, block=None, will=will, will_qos=1, will_retain=True, **login("ann"))
        assert ann.publish("meters/1", qos=1, block=forged()).reason == 0
        reader = resumed(second, V5, "reader", **login("backend"))
        assert names(reader.expect_message()) == OWN + OF_ANN
        third.kill()
        while (message := reader.expect_message()).topic != "meters/will":
            assert names(message) == OWN + OF_ANN
        assert names(message) == OWN + OF_ANN
