# SPDX-License-Identifier: Apache-2.0
"""A listener's `rewrite`: its clients see their own layout, and everyone else sees the broker's."""

import contextlib
import lzma
from pathlib import Path

import pytest
import yaml

from harness import V5, V311, VERSIONS
from harness.backup import Operator, corqtt
from harness.broker import ExitedAtStart
from harness.cluster import running
from harness.http import Api
from harness.login import bearer
from harness.servers.redis import store_flags
from harness.sessions import HASTY, admitted, await_adoption, leave, resumed
from harness.tenants import NOT_AUTHORIZED, put, received
from harness.transport import listener
from harness.wire import SUBACK, UNSUBACK, Wire, persistent, properties, publish, subscribe, unsubscribe, will_of

PAIRS = [{"client": "evse/+kind/+id", "broker": "cp/+id/+kind"}]
NEW, OLD, OTHER, NEW_ACME, OLD_ACME = range(5)
BLOCKS = (
    {},
    {"rewrite": PAIRS},
    {"rewrite": [{"client": "+id/v0/+kind", "broker": "cp/+id/+kind"}]},
    {"tenant": "acme"},
    {"tenant": "acme", "rewrite": PAIRS},
)
LISTENERS = [("tcp", listener("tcp") | block) for block in BLOCKS]


@pytest.fixture
def client():
    with contextlib.ExitStack() as stack:

        def connect(node, at, *filters, client_id=None, version=V5, **settings):
            wire = stack.enter_context(contextlib.closing(Wire(node.endpoints[at], version)))
            wire.connect(client_id, keep_alive=0, **settings)
            for topic_filter in filters:
                wire.subscribe(topic_filter, 1)
            return wire

        yield connect


@pytest.fixture
def node(spawn):
    return spawn(listeners=LISTENERS, shards=2)


def topics(wire, count):
    return [wire.expect_message().topic for _ in range(count)]


def test_publishes_and_wills_get_the_brokers_layout(node, client):
    reader = client(node, NEW, "#")
    for version in VERSIONS:
        device = client(node, OLD, version=version, will=will_of(version, "evse/state/7", b"gone"))
        for qos, topic in enumerate(("evse/meter/7", "evse/meter/7/more", "evse//ü")):
            device.publish(topic, qos=qos)
        device.send(publish(version, "evse/meter/8", b"x") * 20)
        device.expect_alive()
        device.reset()
        assert topics(reader, 24) == ["cp/7/meter", "evse/meter/7/more", "cp/ü/", *["cp/8/meter"] * 20, "cp/7/state"]
    device = client(node, OLD)
    for topic in ("evse/meter/7", ""):
        device.publish(topic, qos=1, block=properties(topic_alias=1, response_topic="evse/answer/7"))
        message = reader.expect_message()
        assert (message.topic, message.properties["response_topic"]) == ("cp/7/meter", "cp/7/answer")
    client(node, NEW).publish("evse/meter/7", qos=1)
    assert topics(reader, 1) == ["evse/meter/7"]


def test_each_subscriber_gets_the_layout_of_its_filter(spawn, client):
    """[MQTT-3.3.2-3] [MQTT5-3.3.2-3]"""
    node = spawn(listeners=LISTENERS, shards=1)
    readers = [
        (client(node, at, topic_filter, **settings), topic)
        for at, topic_filter, topic, settings in [
            (OLD, "evse/+/7", "evse/{}/7", {"version": V311}),
            (NEW, "cp/#", "cp/7/{}", {"version": V311}),
            (OTHER, "7/v0/+", "7/v0/{}", {"version": V311}),
            (OLD, "evse/+/+", "evse/{}/7", {}),
            (OLD, "cp/7/+", "cp/7/{}", {}),
            (OLD, "#", "cp/7/{}", {}),
        ]
        * 2
    ]
    readers.append((client(node, OLD, "$share/g/evse/+/7"), "evse/{}/7"))
    backend, kinds = client(node, NEW), ["start", "start", "stop"]
    for kind in kinds:
        backend.publish(f"cp/7/{kind}", kind.encode(), qos=1)
    for reader, topic in readers:
        assert received(reader) == [(topic.format(kind), kind.encode()) for kind in kinds]


def test_retained_messages_aliases_answers_and_unsubscribe(node, client):
    backend = client(node, NEW)
    backend.publish("cp/7/config", b"kept", qos=1, retain=True, block=properties(response_topic="cp/7/answer"))
    device = client(node, OLD, block=properties(topic_alias_maximum=5))
    device.subscribe("evse/config/7", 1, properties(subscription_id=3))
    message = device.expect_message()
    assert (message.topic, message.retain) == ("evse/config/7", True)
    assert message.properties == {"response_topic": "evse/answer/7", "topic_alias": 1, "subscription_id": [3]}
    backend.publish("cp/7/config", qos=1)
    message = device.expect_message()
    assert (message.topic, message.properties["topic_alias"]) == ("", 1)
    for code in (0, 0x11):
        device.send(unsubscribe(V5, 9, "evse/config/7"))
        assert device.expect(UNSUBACK).codes == [code]
    assert backend.publish("cp/7/config", qos=1).reason == 0x10


def test_why_shows_the_rewrites_and_a_filter_that_has_none(node, client):
    client(node, OLD, "evse/+/7", "evse/#", "other", client_id="charger")
    diagnosis = Api(node).get("/api/v1/client", id="charger")
    assert sorted(diagnosis["client"]["topic_filters"]) == ["cp/7/+", "evse/#", "other"]
    filters = [{"client": "evse/+/7", "broker": "cp/7/+"}]
    assert diagnosis["client"]["rewrite"] == {"patterns": PAIRS, "filters": filters, "unrewritten_filters": ["evse/#"]}
    findings = {each["cause"]: each for each in diagnosis["findings"]}
    assert '"evse/+/7" to "cp/7/+"' in findings["rewritten"]["text"]
    assert findings["filter-not-rewritten"]["severity"] == "warning"


@pytest.mark.full
def test_rules_judge_the_brokers_layout(spawn, client, tmp_path):
    users = {"password-hash": 0, "users": {"7": {"password": "pw"}}, "acl": {"cp/%u/#": 3, "evse/#": 3}}
    (file := tmp_path / "users.yml").write_text(yaml.safe_dump(users))
    operator, flags = Operator(tmp_path), ["--auth-way=username", "--auth-ds=file", f"--auth-path={file}"]
    node = spawn(listeners=LISTENERS, arguments=flags, conf=yaml.safe_dump(operator.settings))
    api = bearer(node, operator.token)
    login = {"username": "7", "password": b"pw"}
    device = client(node, OLD, client_id="device", will=will_of(V5, "evse/state/7"), **login)
    assert [device.publish(f"evse/meter/{name}", qos=1).reason for name in "78"] == [0x10, NOT_AUTHORIZED]
    device.send(subscribe(V5, 9, ("evse/+/7", 1), ("evse/+/8", 1), ("evse/start/+", 1)))
    assert device.expect(SUBACK).codes == [1, NOT_AUTHORIZED, NOT_AUTHORIZED]
    problems = api.get("/api/v1/client", id="device")["problems"]
    assert sorted(problem["topic"] for problem in problems) == ["cp/+/start", "cp/8/meter"]
    client(node, NEW, **login).publish("cp/7/start", qos=1)
    assert topics(device, 1) == ["evse/start/7"]
    with pytest.raises(AssertionError, match="connection refused"):
        client(node, OLD, will=will_of(V5, "evse/state/8"), **login)
    leave(client(node, NEW, "evse/+/7", "evse/+/8", client_id="stored", **login, **persistent(V5)))
    client(node, OLD, client_id="stored", **login, **persistent(V5))
    found = api.get("/api/v1/client", id="stored")
    assert sorted(found["client"]["topic_filters"]) == ["cp/7/+", "evse/+/7", "evse/+/8"]
    assert [problem["topic"] for problem in found["problems"]] == ["cp/8/+"]


@pytest.mark.full
def test_a_tenants_topics_are_rewritten_inside_the_tenant(node, client):
    put(node, "acme")
    inside, outside = client(node, NEW_ACME, "cp/+/meter"), client(node, NEW, "cp/#")
    device = client(node, OLD_ACME, "evse/start/7", will=will_of(V5, "evse/meter/7", b"gone"))
    device.publish("evse/meter/7", b"1", qos=1)
    assert topics(inside, 1) == ["cp/7/meter"]
    assert received(outside) == []
    Api(node).post("/api/v1/mqtt/message", {"topic_name": "cp/7/start", "payload": "outside", "qos": 1})
    Api(node).post("/api/v1/mqtt/message", {"tenant": "acme", "topic_name": "cp/7/start", "payload": "inside", "qos": 1})
    assert received(device) == [("evse/start/7", b"inside")]
    device.reset()
    assert topics(inside, 1) == ["cp/7/meter"]


@pytest.mark.full
@pytest.mark.parametrize("store", ["fjall", "redb"])
def test_a_stored_session_keeps_the_layout_of_each_filter(spawn, client, tmp_path, store):
    def restarted(node=None):
        if node:
            node.kill()
        return spawn(listeners=LISTENERS, arguments=store_flags(store, tmp_path / "store"))

    def returned(at):
        for name in "789":
            client(node, NEW).publish(f"cp/{name}/start", qos=1)
        device = client(node, at, client_id="charger", **persistent(V5))
        return device, [topic for topic, _ in received(device)]

    node = restarted()
    leave(client(node, OLD, "evse/+/7", "cp/8/+", "$share/g/evse/+/9", client_id="charger", **persistent(V5)))
    node = restarted(node)
    assert node.metric("subscriptions") == 3
    device, found = returned(OLD)
    assert sorted(found) == ["cp/8/start", "evse/start/7", "evse/start/9"]
    # as after an update of its firmware
    device.subscribe("cp/7/+", 1)
    device.send(unsubscribe(V5, 9, "$share/g/evse/+/9"))
    assert device.expect(UNSUBACK).codes == [0]
    leave(device)
    node = restarted(node)
    assert returned(OLD)[1] == ["cp/7/start", "cp/8/start"]


def test_a_resumed_session_gets_what_its_client_would_get_by_subscribing_again(node, client):
    backend = client(node, NEW)

    def returned(at, *published):
        device = client(node, at, client_id="charger", **persistent(V5))
        assert received(device) == []
        for topic in published:
            backend.publish(topic, qos=1)
        return device, sorted(topic for topic, _ in received(device))

    leave(client(node, NEW, "evse/+/7", "$share/g/evse/+/8", "cp/9/+", "evse/+/9", client_id="charger", **persistent(V5)))
    assert returned(OLD, "cp/7/a", "cp/8/a", "cp/9/a")[1] == ["cp/9/a", "evse/a/7", "evse/a/8"]
    # as after the pair is removed again
    assert returned(NEW, "evse/b/7")[1] == ["evse/b/7"]
    device, _ = returned(OLD)
    device.send(unsubscribe(V5, 9, "evse/+/7"))
    assert device.expect(UNSUBACK).codes == [0]
    assert returned(OLD, "cp/7/c", "evse/c/7")[1] == []


@pytest.mark.full
def test_a_pair_that_is_added_applies_to_a_stored_session(spawn, client, tmp_path):
    flags = store_flags("fjall", tmp_path / "store")
    node = spawn(listeners=[LISTENERS[NEW]] * 2, arguments=flags)
    leave(client(node, OLD, "evse/+/7", client_id="charger", **persistent(V5)))
    node.kill()
    node = spawn(listeners=LISTENERS, arguments=flags)
    leave(client(node, OLD, client_id="charger", **persistent(V5)))
    node.kill()
    node = spawn(listeners=LISTENERS, arguments=flags)
    client(node, NEW).publish("cp/7/stop", qos=1)
    assert topics(client(node, OLD, client_id="charger", **persistent(V5)), 1) == ["evse/stop/7"]


@pytest.mark.full
def test_the_rewritten_filters_of_format_1_are_restored(spawn, client, tmp_path):
    """The dump's session has subscribed to `evse/+/7` and `cp/8/+`."""
    flags, dump = store_flags("fjall", tmp_path), Path(__file__).with_name("rewritten-filters-format-1.xz")
    corqtt("store", "load", "-", *flags, stdin=lzma.decompress(dump.read_bytes()))
    node = spawn(listeners=LISTENERS, arguments=flags)
    backend = client(node, NEW)
    for name in "78":
        backend.publish(f"cp/{name}/start", qos=1)
    assert topics(client(node, OLD, client_id="charger", **persistent(V5)), 2) == ["evse/start/7", "cp/8/start"]


@pytest.mark.full
def test_a_session_keeps_its_layout_through_a_hand_over_and_an_adoption(tmp_path):
    with running(tmp_path, listeners=LISTENERS[:2], cluster=dict(HASTY)) as cluster:
        first, second, third = cluster.nodes
        device, _ = admitted(second.endpoints[OLD], V5, "charger")
        for topic_filter in ("evse/+/7", "cp/8/+"):
            device.subscribe(topic_filter, 1)
        leave(device)
        backend, _ = admitted(first, V5, "backend")
        backend.subscribe("cp/+/state", 1)
        for name in "78":
            assert backend.publish(f"cp/{name}/start", qos=1).reason == 0
        will = {"will": will_of(V5, "evse/state/9", b"gone"), "will_qos": 1, "will_retain": True}
        device = resumed(third.endpoints[OLD], V5, "charger", **will)
        assert topics(device, 2) == ["evse/start/7", "cp/8/start"]
        cluster.await_copies()
        third.kill()
        assert topics(backend, 1) == ["cp/9/state"]
        await_adoption(cluster, 2)
        for name in "78":
            assert backend.publish(f"cp/{name}/stop", qos=1).reason == 0
        device = resumed(second.endpoints[OLD], V5, "charger")
        # the node may have died before it stored the acknowledgements
        found = [topic for topic, _ in received(device) if topic not in ("evse/start/7", "cp/8/start")]
        assert found == ["evse/stop/7", "cp/8/stop"]


@pytest.mark.full
def test_a_session_from_another_node_gets_the_pairs_of_its_new_listener(tmp_path):
    with running(tmp_path, listeners=LISTENERS[:2]) as cluster:
        first, second, third = cluster.nodes
        device, _ = admitted(first, V5, "charger")
        device.subscribe("evse/+/7", 1)
        leave(device)
        device = resumed(second.endpoints[OLD], V5, "charger")
        assert received(device) == []
        assert admitted(third, V5, "backend")[0].publish("cp/7/start", qos=1).reason == 0
        assert topics(device, 1) == ["evse/start/7"]


@pytest.mark.parametrize(
    ("pairs", "error"),
    [
        ([{"client": "evse/+kind/+id", "broker": "cp/+id"}], r'broker.yml:\d+.*"cp/\+id" lacks \+kind'),
        ([{"client": "state", "broker": "cp/%c/state"}], r"write \+NAME for a level"),
        ([{"client": "evse/+id"}], "a pair needs both client and broker"),
        ([*PAIRS, {"client": "evse/meter/+id", "broker": "meters/+id"}], "a topic can match both"),
    ],
)
def test_a_wrong_pair_is_refused_at_the_start(spawn, pairs, error):
    with pytest.raises(ExitedAtStart, match=error):
        spawn(listeners=[("tcp", listener("tcp") | {"rewrite": pairs})])
