# SPDX-License-Identifier: Apache-2.0
"""Every way round the rules is closed, on one node and across two."""

import contextlib
import copy
import json
import urllib.request

import pytest
import yaml

from harness import V5, V311, Deadline, unique
from harness.broker import SpawnedBroker
from harness.cluster import Cluster, running
from harness.servers.redis import Redis
from harness.sessions import HASTY, admitted, attempt, await_adoption, leave, resumed, unavailable
from harness.wire import (
    PUBCOMP,
    PUBREL,
    SUBACK,
    ack,
    properties,
    publish,
    subscribe,
    will_of,
)

NOT_AUTHORIZED = 0x87
CLEAN = {"clean": True, "block": None}
# for every user
RULES = {"open/#": 3, "own/%u/#": 3, "device/%c": 3}
ANN = {"plant/#": 3, "plant/+/key": 0, "read-only/#": 1}
USERS = {"root": {"#": 3}, "ann": ANN, "bob": {}, "+": {}, "#": {}, "ann/x": {}}
# wills are judged by their client's address too
LIST = {"acl": [{"remote": "127.0.0.1:*", "filters": {"from-loopback/#": 3}}]}


class Users:
    """A users file and the list; each user's password is its name."""

    def __init__(self, directory):
        self.path, self.list = directory / "users.yml", directory / "list.yml"
        self.rules = copy.deepcopy(USERS)
        self.list.write_text(yaml.safe_dump(LIST))
        self.write()

    def write(self):
        users = {name: {"password": name, "acl": acl} for name, acl in self.rules.items()}
        self.path.write_text(yaml.safe_dump({"password-hash": 0, "users": users, "acl": RULES}))

    def add(self, rules):
        name = unique("u")
        self.rules[name] = dict(rules)
        self.write()
        return name

    @property
    def settings(self):
        return {"auth": {"way": 1, "datasource": 5, "conf-path": str(self.path), "blacklist-path": str(self.list)}}


class HereAndThere:
    """`here` and `there` are one broker, or two nodes of a cluster."""

    def __init__(self, users, nodes):
        self.users, self.nodes = users, nodes
        self.here, self.there = nodes[0], nodes[-1]

    def reload(self):
        """Returns once every node lets in a user who is new in the file."""
        marker = self.users.add({})
        for node in self.nodes:
            mark = node.log_mark()
            node.reload()
            # the marker can come through the cluster first, and a node that skips an edit would write it back to the shared file
            node.await_line("read again", since=mark)
            deadline = Deadline("the users file is read again")
            while attempt(node, V5, unique("c"), **login(marker), **CLEAN)[1].reason != 0:
                deadline.pause()

    def user(self, rules):
        name = self.users.add(rules)
        self.reload()
        return name

    def change(self, user, rules):
        self.users.rules[user] = rules
        self.reload()


@pytest.fixture(scope="module", params=["one-node", "two-nodes"])
def site(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("site")
    users = Users(directory)
    if request.param == "one-node":
        nodes = [SpawnedBroker(conf=yaml.safe_dump(users.settings), shards=2)]
    else:
        cluster = Cluster(2, directory=directory, at_once=True, more=users.settings)
        cluster.await_ready()
        nodes = cluster.nodes
    yield HereAndThere(users, nodes)
    for node in nodes:
        node.kill()
    assert not any(node.panicked for node in nodes)


def login(user):
    return {"username": user, "password": user.encode()}


def client(node, user, name=None, version=V5, **settings):
    """A clean client that is logged in."""
    return admitted(node, version, name or unique("c"), **login(user) | CLEAN | settings)[0]


def watcher(node, topic_filter):
    wire = client(node, "root")
    wire.subscribe(topic_filter, 1)
    return wire


def suback(wire, topic_filter):
    wire.send(subscribe(wire.version, wire.pid(), (topic_filter, 1)))
    return wire.expect(SUBACK).codes[0]


def topics_before(wire, publisher, marker, qos=1):
    """The topics of what comes before a marker that is published now."""
    assert publisher.publish(marker, b"marker", qos=qos).reason == 0
    return list(iter(lambda: wire.expect_message().topic, marker))


def will(topic, delay=0):
    return {"will": will_of(V5, topic, b"gone", properties(will_delay=delay)), "will_qos": 1}


def refusal(node, version, name, **settings):
    """The code of the first CONNACK that does not say to try again."""
    deadline = Deadline(f"an answer to {name}")
    while (reason := attempt(node, version, name, **settings)[1].reason) == unavailable(version):
        deadline.pause()
    return reason


def await_denied(wire, topic):
    """The client must not subscribe to this topic: while the old rules hold, its attempts are delivered."""
    deadline = Deadline(f"{topic} is forbidden")
    while wire.publish(topic, qos=1).reason != NOT_AUTHORIZED:
        deadline.pause()


def await_retained(node, base, topics):
    """PUBACK does not say that a retained message has reached another shard or node."""
    wire, seen = client(node, "root"), set()
    wire.subscribe(f"{base}/#", 1, amid_traffic=True)
    while seen != topics:
        seen.add(wire.expect_message().topic)
    wire.close()


def decisions(node, action, outcome):
    with urllib.request.urlopen("http://{}:{}/metrics".format(*node.http)) as answer:
        lines = answer.read().decode().splitlines()
    labels = f'action="{action}",outcome="{outcome}"'
    return sum(int(line.split()[-1]) for line in lines if line.startswith("corqtt_acl_decisions") and labels in line)


def await_will_refused(nodes, before=0):
    deadline = Deadline("a will is refused")
    while sum(decisions(node, "will", "deny") for node in nodes) == before:
        deadline.pause()


def test_an_alias_is_judged_by_its_topic(site):
    base = unique("plant/")
    seen, ann = watcher(site.there, f"{base}/#"), client(site.here, "ann")
    alias = properties(topic_alias=1)
    assert ann.publish(f"{base}/a", qos=1, block=alias).reason == 0
    assert ann.publish("", qos=1, block=alias).reason == 0
    assert ann.publish(f"{base}/key", qos=1, block=alias).reason == NOT_AUTHORIZED
    assert ann.publish("", qos=1, block=alias).reason == NOT_AUTHORIZED
    assert topics_before(seen, ann, f"{base}/end") == [f"{base}/a"] * 2


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_a_forbidden_publish_before_5_is_acknowledged_and_neither_sent_nor_retained(site, qos):
    base = unique("plant/")
    seen, ann = watcher(site.there, f"{base}/#"), client(site.here, "ann", version=V311)
    ann.publish(f"{base}/key", b"x", qos=qos, retain=True)
    assert topics_before(seen, ann, f"{base}/end") == []
    assert topics_before(watcher(site.there, f"{base}/#"), ann, f"{base}/end") == []


def test_a_shared_subscription_is_judged_without_its_group(site):
    base, group = unique("plant/"), unique("g")
    ann, root = client(site.here, "ann"), client(site.there, "root")
    assert suback(ann, f"$share/{group}/#") == suback(ann, "$share/plant/secret") == NOT_AUTHORIZED
    assert suback(client(site.here, "ann", version=V311), f"$share/{group}/#") == 0x80
    assert suback(ann, f"$share/{group}/{base}/#") == 1
    root.publish(f"{base}/key", qos=1)
    assert topics_before(ann, root, f"{base}/end") == []


def test_live_and_retained_deliveries_are_judged(site):
    base = unique("plant/")
    root, ann = client(site.there, "root"), client(site.here, "ann")
    dropped = site.here.metric("corqtt_messages_dropped_total")
    for level in ("key", "value"):
        root.publish(f"{base}/{level}", b"x", qos=1, retain=True)
    await_retained(site.here, base, {f"{base}/key", f"{base}/value"})
    ann.subscribe(f"{base}/#", 1)
    assert ann.expect_message().topic == f"{base}/value"
    for qos in (0, 1, 2):
        root.publish(f"{base}/key", b"x", qos=qos)
    assert topics_before(ann, root, f"{base}/end") == []
    deadline = Deadline("all four are counted")
    while site.here.metric("corqtt_messages_dropped_total") < dropped + 4:
        deadline.pause()


@pytest.mark.parametrize("qos", [1, 2])
def test_a_queue_is_judged_by_the_rules_of_the_connection_that_takes_it(site, qos):
    base, name = unique("t"), unique("c")
    user = site.user({f"{base}/#": 1})
    first, _ = admitted(site.here, V5, name, **login(user))
    first.subscribe(f"{base}/#", 2)
    root = client(site.here, "root")
    root.publish(f"{base}/key/in-flight", qos=qos)
    unacknowledged = first.expect_message(acknowledge=False)
    leave(first)
    for level in ("key/queued", "value"):
        root.publish(f"{base}/{level}", qos=qos)
    site.change(user, {f"{base}/#": 1, f"{base}/key/#": 0})
    second = resumed(site.there, V5, name, **login(user))
    if qos == 2:
        # the client may hold the packet id, and only PUBREL frees it
        packets = [second.receive(), second.receive()]
        assert [each.pid for each in packets if each.kind == PUBREL] == [unacknowledged.pid]
        assert [each.topic for each in packets if each.kind != PUBREL] == [f"{base}/value"]
        second.send(ack(PUBCOMP, unacknowledged.pid))
    else:
        assert second.expect_message().topic == f"{base}/value"
    root.publish(f"{base}/key/live", qos=1)
    assert topics_before(second, root, f"{base}/end") == []


def test_a_change_reaches_a_connected_subscriber_and_can_be_undone(site):
    base = unique("t")
    user = site.user({f"{base}/#": 3})
    wire, root = client(site.here, user), client(site.there, "root")
    wire.subscribe(f"{base}/+/x", 1)
    site.change(user, {f"{base}/#": 3, f"{base}/key/#": 0})
    await_denied(wire, f"{base}/key")
    root.publish(f"{base}/key/x", qos=1)
    assert topics_before(wire, root, f"{base}/end/x") == []
    site.change(user, {f"{base}/#": 3})
    deadline = Deadline("the old rules are back")
    while wire.publish(f"{base}/key", qos=1).reason == NOT_AUTHORIZED:
        deadline.pause()
    root.publish(f"{base}/key/x", qos=1)
    assert topics_before(wire, root, f"{base}/end/x") == [f"{base}/key/x"]


def test_a_member_that_may_not_read_any_more_leaves_its_group(site):
    topic, probe = unique("t"), unique("probe")
    user = site.user({topic: 3, probe: 3})
    former, other = client(site.here, user), watcher(site.there, f"$share/g/{topic}")
    former.subscribe(f"$share/g/{topic}", 1)
    site.change(user, {})
    await_denied(former, probe)
    assert former.publish(topic, qos=1).reason == NOT_AUTHORIZED
    # its SUBACK is behind the end of the membership, on every node
    former.subscribe(unique("open/"))
    root = client(site.there, "root")
    for number in range(6):
        root.publish(topic, bytes([number]), qos=1)
    assert [other.expect_message().payload[0] for _ in range(6)] == list(range(6))


def test_a_removed_user_is_disconnected_with_its_will(site):
    topic, user = unique("open/"), site.user({})
    seen, wire = watcher(site.there, f"{topic}/#"), client(site.here, user, **will(f"{topic}/will"))
    del site.users.rules[user]
    site.reload()
    wire.expect_refused(NOT_AUTHORIZED)
    assert seen.expect_message().topic == f"{topic}/will"


def test_a_forbidden_will_fails_connect(site):
    for version, code in ((V5, NOT_AUTHORIZED), (V311, 5)):
        forbidden = will_of(version, "read-only/will", b"gone")
        assert refusal(site.here, version, unique("c"), will=forbidden, **login("ann")) == code


@pytest.mark.parametrize("delay", [0, 1])
def test_a_will_is_judged_again_when_it_is_sent(site, delay):
    base = unique("t")
    user = site.user({f"{base}/#": 3})
    seen = watcher(site.there, f"{base}/#")
    wires = [
        admitted(site.here, V5, unique("c"), **login(user), **will(f"{base}/{level}", delay))[0]
        for level in ("key", "value")
    ]
    site.change(user, {f"{base}/#": 3, f"{base}/key": 0})
    await_denied(wires[0], f"{base}/key")
    before = decisions(site.here, "will", "deny")
    wires[0].close()
    await_will_refused([site.here], before)
    wires[1].close()
    while (message := seen.expect_message()).payload != b"gone":
        pass
    assert message.topic == f"{base}/value"


def test_a_delayed_will_is_judged_by_its_clients_address(site):
    topic = unique("from-loopback/")
    seen = watcher(site.there, topic)
    admitted(site.here, V5, unique("c"), **login("bob"), **will(topic, delay=1))[0].close()
    assert seen.expect_message().payload == b"gone"


@pytest.mark.parametrize("is_connected", [True, False], ids=["connected", "away"])
def test_a_client_id_belongs_to_its_user(site, is_connected):
    name, topic = unique("c"), unique("own/ann/")
    ann, _ = admitted(site.here, V5, name, **login("ann"))
    ann.subscribe(topic, 1)
    if not is_connected:
        leave(ann)
    for node in site.nodes:
        assert refusal(node, V5, name, **login("bob")) == NOT_AUTHORIZED
        assert refusal(node, V5, name, **login("bob"), **CLEAN) == NOT_AUTHORIZED
        assert refusal(node, V311, name, **login("bob")) == 5
    if not is_connected:
        ann = resumed(site.there, V5, name, **login("ann"))
        assert refusal(site.here, V5, name, **login("bob")) == NOT_AUTHORIZED
    assert topics_before(ann, client(site.there, "root"), topic) == []


@pytest.mark.parametrize("name", ["+", "#", "ann/x"])
def test_a_name_with_a_wildcard_gets_nothing_by_it(site, name):
    wire = client(site.there, name, name=name)
    for subject in (f"own/{name}", "own/ann/x/y", f"device/{name}", "device/sensor"):
        assert suback(wire, subject) == NOT_AUTHORIZED
    for topic in ("own/ann/x/y", "device/ann/x"):
        assert wire.publish(topic, qos=1).reason == NOT_AUTHORIZED
    assert suback(wire, "open/x") == 1
    leave(wire)


def test_a_refusal_names_client_user_address_and_rule(tmp_path):
    users = Users(tmp_path)
    broker = SpawnedBroker(conf=yaml.safe_dump(users.settings), level="info")
    try:
        ann = client(broker, "ann", name="sensor")
        named = ("client=sensor", "user=ann", "remote=127.0.0.1:")
        ann.publish("plant/a/key", qos=1)
        broker.await_line("publish refused", *named, 'rule="plant/+/key: 0"')
        suback(ann, "elsewhere")
        broker.await_line("subscription refused", *named, 'rule="none matches"')
        refusal(broker, V5, "sensor", **login("ann"), **will("read-only/x"))
        broker.await_line("connection refused", *named, "read-only/#: 1")
    finally:
        broker.stop()


@pytest.mark.parametrize("count", [1, 2], ids=["one-node", "two-nodes"])
def test_a_session_from_before_authentication_goes_to_the_first_user_and_is_judged(tmp_path, count):
    users, name = Users(tmp_path), unique("c")
    with restartable(tmp_path, count) as start:
        nodes = start({})
        old, _ = admitted(nodes[0], V5, name, username="anything")
        old.subscribe("#", 1)
        leave(old)
        publisher, _ = admitted(nodes[0], V5, unique("c"), **CLEAN)
        for topic in ("secret", "plant/a/key", "plant/a/value"):
            assert publisher.publish(topic, qos=1).reason == 0

        nodes = start(users.settings)
        ann = resumed(nodes[-1], V5, name, **login("ann"))
        assert topics_before(ann, client(nodes[0], "root"), "plant/end") == ["plant/a/value"]
        leave(ann)

        nodes = start(users.settings)
        assert [refusal(node, V5, name, **login("bob")) for node in nodes] == [NOT_AUTHORIZED] * count

        # and turning it off again locks nobody out
        resumed(start({})[0], V5, name).close()


@contextlib.contextmanager
def restartable(directory, count):
    """A function that stops all nodes and starts them again, on their stores, with these settings."""
    nodes, clusters = [], []

    def start(settings):
        for node in nodes:
            node.kill()
        if count == 1:
            store = ["--storage-way=redb", f"--storage-path={directory / 'store'}"]
            nodes[:] = [SpawnedBroker(conf=yaml.safe_dump(settings), arguments=store)]
            return nodes
        if clusters:
            clusters[0].settings["more"] = settings
            clusters[0].bring_back(*range(count))
        else:
            clusters.append(Cluster(count, directory=directory, at_once=True, more=settings))
        nodes[:] = clusters[0].nodes
        clusters[0].await_votes()
        clusters[0].await_ready()
        return nodes

    try:
        yield start
    finally:
        for node in nodes:
            node.kill()


def test_another_node_judges_the_wills_and_the_sessions_of_a_dead_one(tmp_path):
    users = Users(tmp_path)
    with (
        contextlib.closing(Redis()) as redis,
        running(tmp_path, store="redis", redis=redis, cluster=dict(HASTY), more=users.settings) as cluster,
    ):
        cluster.await_ready()
        *survivors, victim = cluster.nodes
        seen = watcher(survivors[0], "+/will")
        wires = [client(victim, "ann", **will(topic)) for topic in ("plant/will", "from-loopback/will")]
        for wire in wires:
            # every node has its will behind this
            wire.subscribe(unique("open/"))
        away, _ = admitted(victim, V5, "away", **login("ann"))
        away.subscribe("read-only/#", 1)
        leave(away)
        root = client(survivors[0], "root")
        for topic in ("read-only/key", "read-only/value"):
            assert root.publish(topic, qos=1).reason == 0
        HereAndThere(users, survivors).change("ann", {"read-only/value": 1, "read-only/end": 1})

        victim.kill()
        assert seen.expect_message().topic == "from-loopback/will"
        await_will_refused(survivors)
        assert topics_before(seen, root, "end/will") == []
        await_adoption(cluster, 2)
        assert [refusal(node, V5, "away", **login("bob")) for node in survivors] == [NOT_AUTHORIZED] * 2
        ann = resumed(survivors[1], V5, "away", **login("ann"))
        assert topics_before(ann, root, "read-only/end") == ["read-only/value"]


def test_rules_that_lapse_deny_and_lose_nothing_that_was_acknowledged(tmp_path, spawn):
    with contextlib.closing(Redis()) as redis:
        source = tmp_path / "redis.yml"
        options = {"redis-options": {"addr": redis.address}, "auth-mode": 1, "acl-mode": 1}
        # a renewal may be late by about one ttl before the rules lapse
        source.write_text(yaml.safe_dump(options | {"cache": {"ttl": "2s"}, "timeout": "1s"}))
        redis.command("HSET", "comqtt:auth", "ann", json.dumps({"password": "ann", "allow": True}))
        redis.command("HSET", "comqtt:acl:ann", "#", "3")
        listeners = [("tcp", {"kind": "tcp", "address": "127.0.0.1:0", **more}) for more in ({}, {"auth": 0})]
        conf = yaml.safe_dump({"auth": {"way": 1, "datasource": 1, "conf-path": str(source)}})
        broker = spawn(conf=conf, listeners=listeners)
        new, old = client(broker, "ann"), client(broker, "ann", version=V311)
        new.subscribe("news", 1)
        trusted = copy.copy(broker)
        trusted.endpoint = broker.endpoints[1]
        publisher, _ = admitted(trusted, V5, unique("c"), **CLEAN)

        redis.pause()
        await_denied(new, "probe")
        assert publisher.publish("news", b"meanwhile", qos=1).reason == 0
        new.expect_alive()
        # it could not be told of a refusal, so it is not acknowledged either
        deadline = Deadline("the client of 3.1.1 is disconnected")
        while True:
            old.send(publish(V311, "probe", qos=1, pid=old.pid()))
            if old.receive() is None:
                break
            deadline.pause()
        redis.resume()
        assert new.expect_message().payload == b"meanwhile"
        assert new.publish("probe", qos=1).reason < 0x80
