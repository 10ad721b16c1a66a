# SPDX-License-Identifier: Apache-2.0
"""Redis as it is hosted: full, failing over, restricted, with TLS, in cluster mode, behind Sentinel, far away."""

import contextlib
import json
import os
import urllib.request

import pytest
import yaml

from harness import DEADLINE, V5, unique
from harness.broker import ExitedAtStart
from harness.certificates import authority
from harness.ports import free_ports
from harness.servers.redis import Redis, store_flags
from harness.servers.redis_hosted import ClusterNode, Front, Sentinel, follow, until
from harness.wire import PUBACK, Wire, ack, connect, opened, persistent, publish

pytestmark = pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles keep nothing")


@pytest.fixture
def own():
    """Closes what it is given when the test is over."""
    with contextlib.ExitStack() as stack:
        yield lambda server: stack.enter_context(contextlib.closing(server))


@pytest.fixture
def start(own, spawn):
    """Starts a broker with these keys below `redis`."""

    def started(server=None, name="c01", **keys):
        flags = store_flags("redis", None, server, name) if server else ("--storage-way=redis", f"--node-name={name}")
        return spawn(shards=2, level="info", arguments=flags, conf=yaml.safe_dump({"redis": keys}))

    return started


def sleeper(broker, topic):
    """The name of an offline client with a subscription."""
    name = unique("w")
    client, _ = opened(broker, V5, name, **persistent(V5))
    client.subscribe(topic, 1)
    client.close()
    return name


def drain(broker, name, count):
    client, connack = opened(broker, V5, name, **persistent(V5))
    assert connack.resumed
    payloads = []
    for _ in range(count):
        found = client.expect_message(acknowledge=False)
        client.send(ack(PUBACK, found.pid))
        payloads.append(found.payload)
    return payloads


def survives_a_restart(start):
    broker = start()
    name = sleeper(broker, "t")
    assert opened(broker)[0].publish("t", b"kept", qos=1).reason == 0
    broker.kill()
    assert drain(start(), name, 1) == [b"kept"]


def store_state(broker):
    with urllib.request.urlopen("http://{}:{}/readyz".format(*broker.http), timeout=DEADLINE) as answer:
        return json.load(answer)["store"]


def test_a_full_redis_lets_the_broker_start_and_subscribers_make_room(own, start):
    redis = own(Redis())
    broker = start(redis)
    name, payload = sleeper(broker, "t"), b"x" * 50_000
    publisher, _ = opened(broker)
    for _ in range(100):
        assert publisher.publish("t", payload, qos=1).reason == 0
    broker.kill()
    redis.command("CONFIG", "SET", "maxmemory", "4mb")
    broker = start(redis)
    until("the store is full", lambda: store_state(broker) == "full")
    publisher, _ = opened(broker)
    until("publishes are refused", lambda: publisher.publish("t", b"more", qos=1).reason == 0x97)
    assert drain(broker, name, 100) == [payload] * 100
    until("the store has room", lambda: store_state(broker) == "ok")
    until("publishes are accepted", lambda: publisher.publish("t", b"more", qos=1).reason == 0)


@pytest.mark.parametrize("denied", [(), ("-@dangerous", "-script")])
def test_an_empty_replica_counts_as_unavailable(own, start, denied):
    master, replica = own(Redis()), own(Redis(options=("--replicaof", "127.0.0.1", "0")))
    for server in (master, replica):
        assert server.command("ACL", "SETUSER", "u", "on", ">p", "~*", "+@all", *denied) == b"+OK\r\n"
    front = own(Front(master))
    broker = start(front, options={"username": "u", "password": "p"})
    name = sleeper(broker, "t")
    publisher, _ = opened(broker)
    front.move(replica)
    publisher.send(publish(V5, "t", b"waits", qos=1, pid=1))
    broker.await_line("read-only replica")
    # The store's thread logs the line before it sets the state.
    until("the store is unreachable", lambda: store_state(broker) == "unreachable")
    assert broker.metric("corqtt_store_unreachable") == 1
    front.move(master)
    assert publisher.expect(PUBACK).reason == 0
    assert store_state(broker) == "ok"
    assert drain(broker, name, 1) == [b"waits"]


@pytest.mark.parametrize(("renamed", "line"), [(["CONFIG"], "allkeys-lru"), (["CONFIG", "INFO"], "cannot learn")])
def test_eviction_is_reported_without_config(own, start, renamed, line):
    options = [word for name in renamed for word in ("--rename-command", name, "hidden" + name)]
    start(own(Redis(options=("--maxmemory-policy", "allkeys-lru", *options)))).await_line(line, "noeviction")


def test_a_command_that_is_denied_for_a_while_loses_nothing(own, start):
    redis = own(Redis())
    broker = start(redis)
    name = sleeper(broker, "t")
    redis.command("ACL", "SETUSER", "default", "-zadd")
    publisher, _ = opened(broker)
    publisher.send(publish(V5, "t", b"waits", qos=1, pid=1))
    broker.await_line("the store needs the commands", "ZADD")
    redis.command("ACL", "SETUSER", "default", "+zadd")
    assert publisher.expect(PUBACK).reason == 0
    broker.kill()
    assert drain(start(redis), name, 1) == [b"waits"]


@pytest.mark.parametrize("sessions", [1000, pytest.param(20_000, marks=pytest.mark.full)])
def test_a_restore_takes_round_trips_by_the_page(own, start, sessions):
    redis = own(Redis(options=("--appendonly", "no")))
    broker = start(redis)
    for number in range(sessions):
        client = Wire(broker, V5)
        client.connect(f"device-{number}", **persistent(V5))
        client.subscribe("t", 1)
        client.close()
    assert opened(broker)[0].publish("t", b"all", qos=1).reason == 0
    broker.kill()
    front = own(Front(redis, delay=0.002))
    broker = start(front)
    print(broker.await_line("store is restored", f"sessions={sessions} "), f"round trips: {front.round_trips}")
    assert front.round_trips < 100
    assert drain(broker, "device-7", 1) == [b"all"]


def test_redis_cluster_needs_a_hash_tag_and_then_is_followed(own, start):
    owner, other = own(ClusterNode()), own(ClusterNode())
    owner.command("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
    owner.meet(other)
    with pytest.raises(ExitedAtStart, match=r'cluster mode.*redis\.prefix.*"\{comqtt\}"'):
        start(other)
    broker = start(other, prefix="{comqtt}")
    name = sleeper(broker, "t")
    slot = owner.command("CLUSTER", "KEYSLOT", "{comqtt}")[1:].strip().decode()
    other.command("CLUSTER", "SETSLOT", slot, "IMPORTING", owner.name)
    owner.command("CLUSTER", "SETSLOT", slot, "MIGRATING", other.name)
    publisher, _ = opened(broker)
    publisher.send(publish(V5, "t", b"moves", qos=1, pid=1))
    keys = owner.command("CLUSTER", "GETKEYSINSLOT", slot, "100").decode().split()[2::2]
    assert owner.command("MIGRATE", other.host, str(other.port), "", "0", "20000", "KEYS", *keys) == b"+OK\r\n"
    for node in (other, owner):
        assert node.command("CLUSTER", "SETSLOT", slot, "NODE", other.name) == b"+OK\r\n"
    assert publisher.expect(PUBACK).reason == 0
    broker.kill()
    assert drain(start(owner, prefix="{comqtt}"), name, 1) == [b"moves"]


def test_tls_with_a_private_authority_and_a_client_certificate(own, start):
    (port,), file = free_ports(1), lambda name: str(authority().file(name))
    files = ("--tls-cert-file", file("server.pem"), "--tls-key-file", file("server.key"))
    own(Redis(options=("--tls-port", str(port), "--tls-ca-cert-file", file("ca.pem"), *files)))
    options = {"addr": f"rediss://localhost:{port}"}
    with pytest.raises(ExitedAtStart, match=r"redis\.tls"):
        start(options=options, tls={"ca-cert": file("ca.pem")})
    tls = {"ca-cert": file("ca.pem"), "client-cert": file("client.pem"), "client-key": file("client.key")}
    survives_a_restart(lambda: start(options=options, tls=tls))


def test_the_data_of_another_node_name_is_reported(own, start):
    redis = own(Redis())
    start(redis, "old-host").stop()
    start(redis, "new-host").await_line("WARN", "another node name", "old-host")


def test_store_and_auth_source_find_the_master_through_sentinel(own, start, spawn, tmp_path):
    master = own(Redis())
    sentinel = own(Sentinel(master))
    keys = {"master-name": "main", "addrs": ["127.0.0.1:1", sentinel.address]}
    survives_a_restart(lambda: start(sentinel=keys))
    with pytest.raises(ExitedAtStart, match="no master named other"):
        start(sentinel={**keys, "master-name": "other"})
    with pytest.raises(ExitedAtStart, match="is a Sentinel"):
        start(sentinel, "c02")
    master.command("HSET", "comqtt:auth", "ann", '{"password": "secret", "allow": true}')
    (tmp_path / "auth.yml").write_text(yaml.safe_dump({"redis-options": {"sentinel": keys}, "auth-mode": 1, "acl-mode": 0}))
    broker = spawn(arguments=("--auth-way=1", "--auth-ds=1", f"--auth-path={tmp_path / 'auth.yml'}"))
    assert opened(broker, V5, "ann", username="ann", password=b"secret")[1].reason == 0


def set_user(redis, *, allow):
    redis.command("HSET", "comqtt:auth", "ann", json.dumps({"password": "secret", "allow": allow}))


def with_auth_source(spawn, folder, sentinels, **options):
    keys = {"sentinel": {"master-name": "main", "addrs": [each.address for each in sentinels]}, **options}
    (folder / "auth.yml").write_text(yaml.safe_dump({"redis-options": keys, "auth-mode": 1, "acl-mode": 0}))
    return spawn(arguments=("--auth-way=1", "--auth-ds=1", f"--auth-path={folder / 'auth.yml'}"))


def login(broker, name="ann"):
    """The reason of the CONNACK, if one comes."""
    with contextlib.closing(Wire(broker, V5)) as wire:
        wire.send(connect(V5, unique("c"), username=name, password=b"secret"))
        return (connack := wire.receive()) and connack.reason


@pytest.mark.parametrize("stale", ["replica", "replica-without-role", "master"])
def test_a_stale_first_sentinel_misleads_neither_the_auth_source_nor_the_store(own, start, spawn, tmp_path, stale):
    old, new = own(Redis()), own(Redis())
    set_user(old, allow=True)
    set_user(new, allow=False)
    options = {"username": "reader", "password": "pw"} if stale == "replica-without-role" else {}
    for redis in (old, new):
        redis.command("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@read")
    if stale != "master":
        old.command("REPLICAOF", old.host, str(*free_ports(1)))
    # an old master that was cut off still calls itself master, so only the epoch tells
    sentinels = [own(Sentinel(old)), own(Sentinel(new, epoch=int(stale == "master")))]
    assert login(with_auth_source(spawn, tmp_path, sentinels, **options)) in (0x86, 0x87)
    sleeper(start(sentinel={"master-name": "main", "addrs": [each.address for each in sentinels]}), "t")
    assert old.command("DBSIZE").strip() == b":1"
    assert new.command("DBSIZE").strip() != b":1"


@pytest.mark.full
def test_the_auth_source_leaves_a_master_that_only_a_later_sentinel_has_replaced(own, spawn, tmp_path):
    old, new = own(Redis()), own(Redis())
    set_user(old, allow=True)
    stale = own(Sentinel(old))
    second = own(Front(stale))
    broker = with_auth_source(spawn, tmp_path, [stale, second])
    assert login(broker) == 0
    second.move(own(Sentinel(new, epoch=1)))

    def knows_a_user_of_the_new_master():
        name = unique("user")
        new.command("HSET", "comqtt:auth", name, '{"password": "secret", "allow": true}')
        return login(broker, name) == 0

    until("the source reads the new master", knows_a_user_of_the_new_master)


@pytest.mark.parametrize(
    "way", ["address", *(pytest.param(way, marks=pytest.mark.full) for way in ("sentinel", "sentinel-planned"))]
)
def test_a_failover_under_load_loses_nothing_acknowledged(own, start, way):
    master, replica, spare = own(Redis()), own(Redis()), own(Redis())
    follow(replica, master)
    if way == "address":
        front = own(Front(master))
        keys = {"options": {"addr": front.address}}
    else:
        follow(spare, master)
        sentinel = own(Sentinel(master))
        sentinel.await_replica()
        keys = {"sentinel": {"master-name": "main", "addrs": [sentinel.address]}}
    broker = start(replicas=1, **keys)
    name = sleeper(broker, "t")
    publisher, _ = opened(broker)
    acknowledged, window = [], 20

    def burst(first, meanwhile=lambda: None):
        for number in range(first, first + window):
            publisher.send(publish(V5, "t", b"%d" % number, qos=1, pid=number))
        meanwhile()
        answers = [publisher.expect(PUBACK) for _ in range(window)]
        acknowledged.extend(b"%d" % answer.pid for answer in answers if answer.reason == 0)

    def fail_over():
        if way == "sentinel-planned":
            until("a failover begins", lambda: sentinel.command("SENTINEL", "FAILOVER", "main") == b"+OK\r\n")
            # Sentinel names the new master up to a second later, and the other replica follows the old one until then.
            until("a replica is promoted", lambda: b"connected_slaves:2" not in master.command("INFO", "replication"))
            return
        master.kill()
        if way == "address":
            front.move(replica)
            replica.command("REPLICAOF", "NO", "ONE")
            follow(spare, replica)

    for first in range(1, 601, window):
        burst(first, fail_over if first == 301 else lambda: None)
    until("the store is back", lambda: publisher.publish("t", b"last", qos=1).reason == 0)
    broker.kill()
    print(f"{len(acknowledged)} acknowledged")
    assert len(acknowledged) >= 300
    assert drain(start(replicas=1, **keys), name, len(acknowledged) + 1) == [*acknowledged, b"last"]


@pytest.mark.full
def test_a_start_waits_for_the_end_of_a_planned_failover(own, start):
    master, replica = own(Redis()), own(Redis())
    follow(replica, master)
    sentinel = own(Sentinel(master))
    sentinel.await_replica()
    until("a failover begins", lambda: sentinel.command("SENTINEL", "FAILOVER", "main") == b"+OK\r\n")
    until("the replica is promoted", lambda: b"connected_slaves:0" in master.command("INFO", "replication"))
    start(sentinel={"master-name": "main", "addrs": [sentinel.address]})
    assert b":writer" not in master.command("KEYS", "*")
    assert b":writer" in replica.command("KEYS", "*")


def test_the_auth_source_reads_from_every_node_of_a_redis_cluster(own, spawn, tmp_path):
    users, rules = own(ClusterNode()), own(ClusterNode())
    users.command("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
    users.meet(rules)
    slot = users.command("CLUSTER", "KEYSLOT", "comqtt:acl:ann")[1:].strip().decode()
    rules.command("CLUSTER", "SETSLOT", slot, "IMPORTING", users.name)
    for node in (rules, users):
        assert node.command("CLUSTER", "SETSLOT", slot, "NODE", rules.name) == b"+OK\r\n"
    assert users.command("HSET", "comqtt:auth", "ann", '{"password": "secret", "allow": true}') == b":1\r\n"
    assert rules.command("HSET", "comqtt:acl:ann", "plant/#", "3") == b":1\r\n"
    source = {"redis-options": {"addr": rules.address}, "auth-mode": 1, "acl-mode": 1}
    (tmp_path / "auth.yml").write_text(yaml.safe_dump(source))
    broker = spawn(arguments=("--auth-way=1", "--auth-ds=1", f"--auth-path={tmp_path / 'auth.yml'}"))
    client, _ = opened(broker, V5, "ann", username="ann", password=b"secret")
    assert client.publish("plant/a", b"x", qos=1).reason < 0x80
    assert client.publish("other", b"x", qos=1).reason == 0x87


@pytest.mark.full
def test_the_store_follows_a_failover_in_a_redis_cluster(own, start):
    """The address names the master that dies."""
    master, replica = own(ClusterNode()), own(ClusterNode())
    master.command("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
    master.meet(replica)
    master.command("CONFIG", "SET", "repl-diskless-sync", "no")
    assert replica.command("CLUSTER", "REPLICATE", master.name) == b"+OK\r\n"
    master.command("CONFIG", "SET", "cluster-node-timeout", "2000")
    broker = start(master, prefix="{comqtt}")
    name = sleeper(broker, "t")
    # Redis lists a replica only once it has data, so the broker learns of this one later
    until("the replica is listed", lambda: b":%d\r" % replica.port in master.command("CLUSTER", "SLOTS"))
    master.command("CONFIG", "RESETSTAT")
    publisher, _ = opened(broker)

    def has_asked():
        publisher.publish("other", b"x", qos=1, retain=True)
        return b"cluster|slots" in master.command("INFO", "commandstats")

    until("the broker reads the cluster's nodes again", has_asked)
    until("the replica has the session", lambda: b":sessions" in replica.command("KEYS", "*"))
    master.kill()
    publisher.send(publish(V5, "t", b"waits", qos=1, pid=1))
    assert replica.command("CLUSTER", "FAILOVER", "TAKEOVER") == b"+OK\r\n"
    assert publisher.expect(PUBACK).reason == 0
    broker.kill()
    assert drain(start(replica, prefix="{comqtt}"), name, 1) == [b"waits"]
