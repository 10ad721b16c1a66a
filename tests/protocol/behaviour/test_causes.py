# SPDX-License-Identifier: Apache-2.0
"""Each end of a connection and each refusal has its cause in the log, in every version and whatever narrows the broker;
who came and went by itself is told at debug only."""

import re
import time

import pytest

from harness import V5, V31, V311, transport, unique
from harness.wire import (
    AUTH,
    CONNACK,
    PUBACK,
    PUBREL,
    SUBACK,
    Wire,
    connect,
    disconnect,
    packet,
    persistent,
    properties,
    publish,
    subscribe,
    will_of,
)

MALFORMED = "client sent a malformed packet: "
DEEP = "/".join("a" * 10)


def capabilities(**named):
    return {"mqtt": {"options": {"capabilities": keys(named)}}}


def limits(**named):
    return {"mqtt": {"limits": keys(named)}}


def keys(named):
    return {key.replace("_", "-"): value for key, value in named.items()}


def sends(*packets):
    return lambda client: client.send(*packets)


def remote_of(client):
    """What the log calls the other side of this connection."""
    if transport.CHOSEN == "unix":
        return "remote=unix "
    host, port = getattr(client.socket, "below", client.socket).getsockname()
    if transport.CHOSEN == "quic":
        # aioquic is slow to import, and few runs need it
        from harness.quic import udp_source

        host, port = udp_source((host, port))
    return f"remote={host}:{port} "


def ended(own, client_id, cause, since, where=""):
    """That connection has ended for this cause, and nothing else was said of its end."""
    level = "DEBUG" if cause.startswith(("client:", "connection:", "broker: shutting down")) else "INFO"
    own.await_line(f"{level} client disconnected ", f"client={client_id} ", where, f'reason="{cause}', since=since)
    lines = [line for line in list(own.lines) if f"client={client_id} " in line and "disconnected" in line]
    assert len(lines) == 1, lines


# who comes to the wrong port, or may not know


@pytest.mark.skipif(transport.CHOSEN != "tcp", reason="it is about a listener with nothing below MQTT")
@pytest.mark.parametrize(
    ("sent", "cause"),
    [
        (b"\x16\x03\x01\x02\x00\x01", "it speaks TLS"),
        (b"PROXY TCP4 192.0.2.7 192.0.2.8 1 2\r\n", "it speaks the PROXY protocol"),
        (b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x0c", "it speaks the PROXY protocol"),
    ],
    ids=["tls", "proxy1", "proxy2"],
)
def test_what_another_listener_would_understand_is_told(spawn, wire, sent, cause):
    own = spawn()
    client, since = wire(V311, own), own.log_mark()
    client.send(sent)
    own.await_line("INFO connection refused ", cause, since=since)


def test_who_is_not_authorized_need_not_know(spawn, wire):
    own = spawn(conf=str(capabilities(compatibilities={"obscure-not-authorized": True})))
    refused = wire(V5, own)
    refused.send(connect(V5, unique("w"), will=will_of(V5, "$SYS/x", b"x")))
    assert refused.expect(CONNACK).reason == 0x80
    client = wire(V5, own)
    client.connect()
    client.send(publish(V5, "$SYS/x", b"x", qos=1, pid=1))
    assert client.expect(PUBACK).reason == 0x80


# ends of connections


@pytest.mark.parametrize(
    ("act", "cause"),
    [
        (lambda client: client.send(disconnect(client.version)), 'client: DISCONNECT"'),
        (Wire.close, 'client: closed without DISCONNECT"'),
        (lambda client: client.send(connect(client.version, unique())), 'broker: a second CONNECT"'),
        (sends(packet(CONNACK, 0, b"\0\0")), 'broker: a packet that only a server sends"'),
        (sends(packet(0)), f'{MALFORMED}a packet type that does not exist in this protocol version"'),
        (
            lambda client: client.send(publish(client.version, "a/#")),
            f'{MALFORMED}a topic name is empty or has wildcards (topic \\"a/#\\")"',
        ),
        (
            sends(packet(PUBREL, 0, b"\0\1")),
            f'{MALFORMED}the flags of a fixed header are not those of its packet type"',
        ),
        (sends(b"\x30\xff\xff\xff\xff"), f'{MALFORMED}the remaining length of a packet is malformed"'),
        (sends(b"\x30\xff\xff\xff\x7f"), f'{MALFORMED}a packet is larger than the maximum packet size (268435460 bytes; '),
        (
            lambda client: client.send(publish(client.version, "a", qos=1, pid=0)),
            f'{MALFORMED}a packet identifier of 0"',
        ),
        (
            lambda client: client.send(subscribe(client.version, 1, ("a/#/b", 0))),
            f'{MALFORMED}a topic filter is empty or has a wildcard out of place"',
        ),
    ],
    ids=[
        "disconnect",
        "dropped",
        "second-connect",
        "connack",
        "no-packet",
        "wildcard",
        "flags",
        "length",
        "too-large",
        "packet-id",
        "filter",
    ],
)
def test_the_end_of_a_connection_names_its_cause(spawn, wire, version, act, cause):
    if version == V31 and "flags of a fixed header" in cause:
        pytest.skip("3.1 does not reserve these bits")
    own = spawn()
    client, client_id, since = wire(version, own), unique("e"), own.log_mark()
    client.connect(client_id)
    remote = remote_of(client)
    own.await_line("DEBUG client connected ", f"client={client_id} ", remote, f"protocol={version} ", since=since)
    act(client)
    ended(own, client_id, cause, since, remote)


@pytest.mark.parametrize(
    ("sent", "cause"),
    [
        (publish(V5, "", block=properties(topic_alias=9)), "broker: a topic alias that was never set"),
        (publish(V5, "a", block=properties(subscription_id=1)), "broker: a PUBLISH with a subscription identifier"),
        (
            disconnect(V5, 0, properties(session_expiry=9)),
            "broker: a session expiry interval in DISCONNECT where CONNECT had none",
        ),
        (disconnect(V5, 0x8B), 'broker: a DISCONNECT that only servers send"'),
        (packet(AUTH), "broker: AUTH after a CONNECT without an authentication method"),
        (subscribe(V5, 1, ("$share/g/a", 4)), f"{MALFORMED}the no-local option on a shared subscription"),
    ],
    ids=["alias", "subscription-id", "expiry", "reason", "auth", "no-local"],
)
def test_what_only_the_newest_version_can_do_wrong(spawn, wire, sent, cause):
    own = spawn()
    client, client_id, since = wire(V5, own), unique("e"), own.log_mark()
    client.connect(client_id)
    client.send(sent)
    ended(own, client_id, cause, since)


@pytest.mark.skipif(transport.CHOSEN in ("unix", "quic"), reason="a unix socket knows no reset, and QUIC ends in one")
def test_a_reset_is_told_from_a_close(spawn, wire):
    own = spawn()
    client, client_id, since = wire(V5, own), unique("e"), own.log_mark()
    client.connect(client_id)
    client.reset()
    ended(own, client_id, "connection: Connection reset by peer", since)


def test_the_end_of_a_silent_client_names_the_keep_alive(spawn, wire, version):
    own = spawn()
    client, client_id, since = wire(version, own), unique("e"), own.log_mark()
    client.connect(client_id, keep_alive=1)
    ended(own, client_id, 'broker: nothing came for one and a half times the keep-alive"', since)


@pytest.mark.parametrize("kept", [False, True], ids=["clean", "kept"])
def test_a_take_over_is_the_end_of_the_first_one_only(spawn, wire, version, kept):
    own = spawn()
    first, second = wire(version, own), wire(version, own)
    client_id, since = unique("e"), own.log_mark()
    settings = persistent(version) if kept else {}
    first.connect(client_id, **settings)
    remote = remote_of(first)
    second.connect(client_id, **settings)
    ended(own, client_id, 'broker: another connection took its client id over"', since, remote)
    second.expect_alive()


def test_the_end_of_the_broker_is_the_end_of_its_connections(spawn, wire):
    own = spawn()
    client, client_id, since = wire(V5, own), unique("e"), own.log_mark()
    client.connect(client_id)
    own.terminate()
    client.expect_refused(0x8B)
    client.close()
    ended(own, client_id, 'broker: shutting down"', since)
    own.stop()


@pytest.mark.parametrize(
    ("conf", "act", "cause", "limit"),
    [
        (
            capabilities(retain_available=False),
            lambda client: client.send(publish(client.version, "a", retain=True)),
            "broker: RETAIN while retain-available is off",
            None,
        ),
        (
            capabilities(maximum_qos=0),
            lambda client: client.send(publish(client.version, "a", qos=1, pid=1)),
            "broker: a QoS above maximum-qos",
            None,
        ),
        (
            limits(topic_levels=9),
            lambda client: client.send(publish(client.version, DEEP)),
            "broker: a topic with too many levels",
            "topic-levels",
        ),
    ],
    ids=["retain", "qos", "levels"],
)
def test_a_publish_that_ends_its_connection_names_the_setting(spawn, wire, version, conf, act, cause, limit):
    own = spawn(conf=str(conf))
    client, client_id, since = wire(version, own), unique("e"), own.log_mark()
    client.connect(client_id)
    act(client)
    ended(own, client_id, cause, since)
    if limit is not None:
        own.await_line("WARN limit reached ", f"limit={limit} ", since=since)


def test_a_message_that_a_full_queue_refuses_ends_its_older_publisher(spawn, wire):
    """[MQTT-4.8.0-2]: there is no word for it before 5.0."""
    own = spawn(conf=str(limits(queue_messages=1, queue_full="reject")))
    sleeper = wire(V311, own)
    sleeper.connect(**persistent(V311))
    sleeper.subscribe("a", 1)
    sleeper.send(disconnect(V311))
    sleeper.expect_closed()
    client, client_id, since = wire(V311, own), unique("e"), own.log_mark()
    client.connect(client_id)
    client.publish("a", qos=1)
    client.send(publish(V311, "a", qos=1, pid=9))
    ended(own, client_id, "broker: a message that a full queue (queue-full: reject)", since)


def test_receive_maximum_and_alias_bytes_are_named(spawn, wire):
    own = spawn(conf=str({"mqtt": {"limits": {"alias-bytes": 72}, "options": {"capabilities": {"receive-maximum": 1}}}}))
    for sent, cause, limit in (
        (
            [publish(V5, "a", qos=2, pid=pid) for pid in (1, 2)],
            'broker: more unacknowledged messages than our Receive Maximum"',
            "receive-maximum",
        ),
        (
            [publish(V5, "a" * 20, block=properties(topic_alias=1))],
            'broker: its topic aliases exceed alias-bytes"',
            "alias-bytes",
        ),
    ):
        client, client_id, since = wire(V5, own), unique("e"), own.log_mark()
        client.connect(client_id)
        client.send(*sent)
        ended(own, client_id, cause, since)
        own.await_line("WARN limit reached ", f"limit={limit} ", since=since)


# refusals


@pytest.mark.parametrize(
    ("version", "sent", "cause"),
    [
        (V311, connect(V311, unique(), level=9), f'{MALFORMED}a protocol name and level of no supported version"'),
        (V311, connect(V311, unique(), name="MQXX"), f'{MALFORMED}a protocol name and level of no supported version"'),
        (V31, connect(V31, ""), 'broker: its client id is empty"'),
        (V311, connect(V311, "", clean=False), 'broker: its client id is empty"'),
        (V311, connect(V311, unique(), password=b"x"), f'{MALFORMED}a password without a user name"'),
        (V5, connect(V5, unique(), rest=b"x"), f'{MALFORMED}a packet has bytes behind its last field"'),
        (V5, connect(V5, unique(), will=will_of(V5, "$SYS/a")), 'broker: its will is for $SYS"'),
        (
            V5,
            connect(V5, unique(), block=properties(auth_method="none")),
            'broker: its authentication method is not known"',
        ),
    ],
    ids=["level", "name", "empty-3.1", "empty-3.1.1", "password", "rest", "will", "method"],
)
def test_a_refused_connect_names_its_cause(spawn, wire, version, sent, cause):
    own = spawn()
    client, since = wire(version, own), own.log_mark()
    remote = remote_of(client)
    client.send(sent)
    line = own.await_line("INFO connection refused ", remote, f'reason="{cause}', since=since)
    # nobody is named in what could not be read, or without a name
    assert (" client=" in line) == (MALFORMED not in cause and "is empty" not in cause)
    assert sum("connection refused" in line for line in list(own.lines)) == 1
    assert not any("client connected" in line for line in list(own.lines))


@pytest.mark.parametrize(
    ("conf", "sent", "cause"),
    [
        (
            capabilities(minimum_protocol_version=5),
            connect(V311, "old"),
            "its version is below minimum-protocol-version",
        ),
        (
            capabilities(maximum_qos=0),
            connect(V311, "old", will=will_of(V311, "a"), will_qos=1),
            "the QoS of its will is above maximum-qos",
        ),
        (
            capabilities(retain_available=False),
            connect(V311, "old", will=will_of(V311, "a"), will_retain=True),
            "its will is retained and retain-available is off",
        ),
        (
            limits(topic_levels=9),
            connect(V311, "old", will=will_of(V311, DEEP)),
            "the topic of its will has too many levels",
        ),
    ],
    ids=["version", "will-qos", "will-retain", "will-levels"],
)
def test_a_refused_connect_names_the_setting(spawn, wire, conf, sent, cause):
    own = spawn(conf=str(conf))
    client, since = wire(V311, own), own.log_mark()
    remote = remote_of(client)
    client.send(sent)
    own.await_line("INFO connection refused ", "client=old ", remote, f'reason="broker: {cause}"', since=since)


def test_a_refused_connect_names_its_client(spawn, wire, version):
    """Whichever shard its client id belongs to."""
    own = spawn(conf=str(capabilities(maximum_qos=0)))
    names, since = [unique("r") for _ in range(8)], own.log_mark()
    for name in names:
        wire(version, own).send(connect(version, name, will=will_of(version, "a"), will_qos=1))
    for name in names:
        own.await_line("INFO connection refused ", f"client={name} ", since=since)


def test_hundreds_of_refused_connects_are_a_few_lines_and_a_number(spawn, wire):
    own = spawn()
    began = time.monotonic()
    for _ in range(200):
        client = wire(V311, own)
        client.send(connect(V311, unique(), level=9))
        client.expect(CONNACK)

    def told(lines):
        each = sum(" INFO connection refused " in line for line in lines)
        others = re.findall(r" INFO more connections refused .*\btimes=(\d+)", "\n".join(lines))
        return each, sum(map(int, others))

    own.await_lines(lambda lines: sum(told(lines)) == 200, "all refusals are told")
    each, _ = told(own.lines)
    assert 10 <= each <= 10 * (2 + time.monotonic() - began)


def test_one_client_too_many_is_told_with_the_limit(spawn):
    own = spawn(conf=str(capabilities(maximum_clients=1)))
    kept, since = Wire(own, V5), own.log_mark()
    kept.connect()
    try:
        Wire(own, V5).close()
    except OSError:
        # closed within a handshake below MQTT
        pass
    line = own.await_line("WARN limit reached ", "limit=connections ", "times=1 ", since=since)
    assert f"last={'unix' if transport.CHOSEN == 'unix' else transport.LOOPBACK}" in line
    kept.expect_alive()
    kept.close()


@pytest.mark.parametrize("version", [V311, V5], ids=["3.1.1", "5.0"])
@pytest.mark.parametrize(
    ("conf", "topic_filter", "reason", "limit"),
    [
        (capabilities(shared_sub_available=False), "$share/g/a", 0x9E, None),
        (capabilities(wildcard_sub_available=False), "a/+", 0xA2, None),
        (limits(topic_levels=9), DEEP, 0x8F, "topic-levels"),
    ],
    ids=["shared", "wildcard", "levels"],
)
def test_a_refused_subscription_names_client_filter_and_reason(
    spawn, wire, version, conf, topic_filter, reason, limit
):
    own = spawn(conf=str(conf))
    client, client_id, since = wire(version, own), unique("r"), own.log_mark()
    client.connect(client_id)
    client.send(subscribe(version, 1, ("a", 0), (topic_filter, 0)))
    assert client.expect(SUBACK).codes == [0, reason if version == V5 else 0x80]
    line = own.await_line(" subscription refused ", f"client={client_id} ", f"filter={topic_filter} ", since=since)
    assert " INFO " in line
    assert f"reason=0x{reason:02X}" in line
    if limit is not None:
        own.await_line("WARN limit reached ", f"limit={limit} ", since=since)
    client.expect_alive()
    assert sum("subscription refused" in each for each in list(own.lines)) == 1


def test_a_refused_subscription_of_the_oldest_version_is_acknowledged(spawn, wire):
    """It has no code for a failure (section 3.8 of 3.1)."""
    own = spawn(conf=str(capabilities(wildcard_sub_available=False)))
    client, client_id, since = wire(V31, own), unique("r"), own.log_mark()
    client.connect(client_id)
    client.send(subscribe(V31, 1, ("a/+", 1), ("b", 1)))
    assert client.expect(SUBACK).codes == [1, 1]
    own.await_line("INFO subscription refused ", f"client={client_id} ", "filter=a/+ ", "reason=0xA2", since=since)
    other = wire(V311, own)
    other.connect()
    other.publish("a/b", b"refused", qos=1)
    other.publish("b", b"granted", qos=1)
    assert client.expect_message().payload == b"granted"


def test_a_subscription_identifier_that_is_not_available_ends_its_client(spawn, wire):
    own = spawn(conf=str(capabilities(sub_id_available=False)))
    client, client_id, since = wire(V5, own), unique("r"), own.log_mark()
    client.connect(client_id)
    client.send(subscribe(V5, 1, ("a", 0), block=properties(subscription_id=1)))
    ended(own, client_id, 'broker: a subscription identifier while sub-id-available is off"', since)


@pytest.mark.parametrize(
    ("conf", "act", "limit"),
    [
        (limits(subscriptions=1), lambda client: client.send(subscribe(V5, 9, ("a", 0), ("b", 0))), "subscriptions"),
        (
            limits(retained_messages=1),
            # one after the other: two shards may each take the last place at the same moment
            lambda client: [client.publish(topic, b"x", qos=1, retain=True) for topic in ("a", "b")],
            "retained-messages",
        ),
        (
            limits(retained_bytes=8),
            lambda client: client.send(publish(V5, "a", b"x" * 9, retain=True)),
            "retained-bytes",
        ),
    ],
    ids=["subscriptions", "retained-messages", "retained-bytes"],
)
def test_a_limit_that_was_reached_is_named(spawn, wire, conf, act, limit):
    own = spawn(conf=str(conf))
    client, since = wire(V5, own), own.log_mark()
    client.connect()
    act(client)
    own.await_line("WARN limit reached ", f"limit={limit} ", "times=1", since=since)


def test_a_refused_publish_names_client_topic_and_reason(spawn, wire):
    own = spawn()
    client, client_id, since = wire(V5, own), unique("r"), own.log_mark()
    client.connect(client_id)
    client.send(publish(V5, "$SYS/mine", qos=1, pid=1))
    assert client.expect(PUBACK).reason == 0x87
    own.await_line("INFO publish refused ", f"client={client_id} ", "topic=$SYS/mine ", "reason=0x87", since=since)
    client.expect_alive()


def test_a_thousand_refusals_are_a_line_and_a_number(spawn, wire):
    own = spawn()
    client, since = wire(V5, own), own.log_mark()
    client.connect()
    began = time.monotonic()
    client.send(publish(V5, "$SYS/mine") * 1000)
    client.expect_alive()
    own.await_line("INFO publish refused ", "times=1", since=since)

    def told(lines):
        return [int(times) for times in re.findall(r"publish refused .*\btimes=(\d+)", "\n".join(lines))]

    own.await_lines(lambda lines: sum(told(lines)) == 1000, "all refusals are told")
    # the first at once, the others together each second
    assert len(told(own.lines)) <= 2 + time.monotonic() - began


# levels


@pytest.mark.parametrize("level", ["debug", "info"])
def test_who_comes_and_goes_is_told_at_debug_only(spawn, wire, level):
    """Refusals, and disconnects by the broker, are told at both levels."""
    own = spawn(conf=str(capabilities(shared_sub_available=False)), level=level)
    names = {}

    def come(why, **settings):
        names[why] = unique("n")
        client = wire(V5, own)
        client.connect(names[why], **settings)
        return client

    come("goodbye").send(disconnect(V5))
    come("second CONNECT").send(connect(V5, unique()))
    come("malformed").send(packet(0))
    come("taken over")
    wire(V5, own).connect(names["taken over"])
    refused = come("refused")
    refused.send(subscribe(V5, 1, ("$share/g/a", 0)), publish(V5, "$SYS/mine", qos=1, pid=2))
    refused.expect(SUBACK)
    refused.expect(PUBACK)
    stranger = wire(V311, own)
    stranger.send(connect(V311, "", clean=False))
    assert stranger.expect(CONNACK).reason == 2
    stranger.expect_closed()
    by_broker = ("second CONNECT", "malformed", "taken over")
    for why in by_broker:
        own.await_line(" INFO client disconnected ", f"client={names[why]} ")
    own.stop()
    told = {why: [line for line in own.lines if f"client={name} " in line] for why, name in names.items()}
    for why, lines in told.items():
        for event in ("client connected", "client disconnected"):
            found = [line for line in lines if f" DEBUG {event} " in line]
            if event == "client disconnected" and why in by_broker:
                assert sum(f" INFO {event} " in line for line in lines) == 1, (why, lines)
                continue
            assert bool(found) == (level == "debug"), (why, event, lines)
            assert found == [line for line in lines if event in line]
    for refusal in ("subscription refused", "publish refused"):
        assert sum(f" INFO {refusal} " in line for line in told["refused"]) == 1
    assert sum(" INFO connection refused " in line for line in own.lines) == 1
    assert any(" DEBUG " in line for line in own.lines) == (level == "debug")


def test_a_refused_publish_names_its_reason_whatever_its_publisher_is_told(spawn, wire, version):
    own = spawn()
    client, client_id, since = wire(version, own), unique("p"), own.log_mark()
    client.connect(client_id)
    client.send(publish(version, "$SYS/mine", qos=1, pid=1))
    assert client.expect(PUBACK).reason == (0x87 if version == V5 else 0)
    own.await_line("INFO publish refused ", f"client={client_id} ", "topic=$SYS/mine ", "reason=0x87", since=since)


def test_a_full_queue_is_told_once(spawn, wire):
    own = spawn(conf=str(limits(queue_messages=1)))
    client_id, topic, since = unique("q"), unique("t/"), own.log_mark()
    away = wire(V5, own)
    away.connect(client_id, **persistent(V5))
    away.subscribe(topic, 1)
    away.send(disconnect(V5, 4))
    own.await_line(f"client={client_id} ", 'reason="client: DISCONNECT 0x04', since=since)
    publisher = wire(V5, own)
    publisher.connect(unique("p"))
    for number in range(4):
        publisher.publish(topic, b"%d" % number, qos=1)
    own.stop()
    told = [line for line in own.lines if f" WARN its queue is full" in line and f"client={client_id}" in line]
    assert len(told) == 1, told
    assert "limit=queue-messages" in told[0]


def test_names_from_outside_stay_within_their_line(spawn, wire):
    """A client id or topic cannot make up a line of its own."""
    own = spawn()
    client, since, name = wire(V5, own), own.log_mark(), unique("n")
    client.connect(f"{name}\n2000-01-01T00:00:00.000Z INFO server stopped")
    client.send(publish(V5, "$SYS/\r\nx", qos=1, pid=1))
    assert client.expect(PUBACK).reason == 0x87
    own.await_line("INFO publish refused ", name, "$SYS/", "reason=0x87", since=since)
    assert not any(line.startswith("2000-") for line in list(own.lines))
