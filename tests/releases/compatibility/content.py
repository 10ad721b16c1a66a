# SPDX-License-Identifier: Apache-2.0
"""What the stored fixtures contain: `Content.write` puts it into a release, `Content.verify` finds it again.

Fixtures are written once, so the names and messages here must not change. Nothing in them expires.
"""

from collections.abc import Sequence

from harness import V5, V311, Deadline
from harness.broker import Broker
from harness.sessions import BANNED, admitted, attempt, leave, resumed, unavailable
from harness.wire import (
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    Packet,
    Wire,
    ack,
    persistent,
    properties,
    publish,
    will_of,
)

FOREVER = 0xFFFF_FFFF
CENTURY = 100 * 365 * 86_400
SUBSCRIPTION_ID = 7
UNRELEASED_ID = 77
PROPERTIES = {"content_type": "text/plain", "response_topic": "reply", "correlation_data": b"\x00\xff", "payload_format": 1}
USER_PROPERTY = ("colour", "grün")
# (QoS, payload). A long payload is stored once for all queues, a short one in each.
QUEUED = ((1, b"first"), (2, b"second"), (1, b"long " * 2000), (2, b"fourth"))
SLEEPERS = {"sleeper5": V5, "sleeper3": V311}


def block() -> bytes:
    return properties(("user_property", USER_PROPERTY), message_expiry=CENTURY, **PROPERTIES)


def assert_properties(message: Packet, *, expires: bool = True) -> None:
    assert {name: message.properties.get(name) for name in PROPERTIES} == PROPERTIES
    assert message.properties["user_property"] == [USER_PROPERTY]
    if expires:
        assert 0 < message.properties["message_expiry"] <= CENTURY


class Content:
    """One set of sessions and messages, whose client ids and topics begin with `prefix`.

    In a cluster the sessions are written at the last node, and their messages are published at the first. They are
    resumed at the first node, which has to fetch them.
    """

    def __init__(self, prefix: str, nodes: Sequence[Broker]) -> None:
        self.banned = f"{prefix}-banned"
        self._prefix, self._nodes = prefix, nodes
        # Connections that stay open until the broker is killed.
        self._open: list[Wire] = []

    def write(self) -> None:
        publisher = self._publisher()
        self._write_queues(publisher)
        self._write_inflight(publisher)
        self._write_wills()
        self._write_retained(publisher)

    def write_to_outbox(self, publisher: Wire) -> None:
        """A message for sessions whose node is down."""
        assert publisher.publish(self._topic("queued/outbox"), b"outbox", qos=2).reason == 0

    def verify(self, *, has_outbox: bool = False) -> None:
        self._verify_bans()
        publisher = self._publisher()
        self._verify_queues(publisher, has_outbox)
        self._verify_inflight(publisher)
        self._verify_wills(publisher)
        self._verify_retained()

    def _write_queues(self, publisher: Wire) -> None:
        for name, version in SLEEPERS.items():
            sleeper = self._begin(name, version)
            sleeper.subscribe(self._topic("queued/#"), 2, properties(subscription_id=SUBSCRIPTION_ID))
            leave(sleeper)
        member = self._begin("member")
        member.subscribe(f"$share/group/{self._topic('shared')}", 1)
        leave(member)
        for qos, payload in QUEUED:
            assert publisher.publish(self._topic(f"queued/{qos}"), payload, qos=qos, block=block()).reason == 0
        sender = self._begin("sender")
        sender.send(publish(V5, self._topic("queued/unreleased"), b"unreleased", qos=2, pid=UNRELEASED_ID))
        assert sender.expect(PUBREC).reason == 0

    def _verify_queues(self, publisher: Wire, has_outbox: bool) -> None:
        # The broker must know this packet id, and not take the repeat for another message.
        sender = self._resume("sender")
        sender.send(publish(V5, self._topic("queued/unreleased"), b"unreleased", qos=2, pid=UNRELEASED_ID, dup=True))
        assert sender.expect(PUBREC).pid == UNRELEASED_ID
        sender.send(ack(PUBREL, UNRELEASED_ID))
        assert sender.expect(PUBCOMP).reason == 0

        others = [(2, b"unreleased"), *[(2, b"outbox")] * has_outbox]
        sleepers = [self._resume(name, version) for name, version in SLEEPERS.items()]
        for sleeper in sleepers:
            messages = [sleeper.expect_message() for _ in (*QUEUED, *others)]
            assert sorted((each.qos, each.payload) for each in messages) == sorted([*QUEUED, *others])
            for qos in (1, 2):
                of_topic = [each for each in messages if each.topic == self._topic(f"queued/{qos}")]
                assert [(qos, each.payload) for each in of_topic] == [each for each in QUEUED if each[0] == qos]
                for message in of_topic if sleeper.version == V5 else ():
                    assert_properties(message)
                    assert message.properties["subscription_id"] == [SUBSCRIPTION_ID]
        self._expect_only_new(publisher, "queued/new", *sleepers)
        self._expect_only_new(publisher, "shared", self._resume("member"))

    def _write_inflight(self, publisher: Wire) -> None:
        receiver = self._begin("receiver")
        receiver.subscribe(self._topic("inflight"), 2)
        for pid, (qos, payload) in enumerate(((2, b"received"), (1, b"sent 1"), (2, b"sent 2")), 1):
            assert publisher.publish(self._topic("inflight"), payload, qos=qos).reason == 0
            assert receiver.expect(PUBLISH).pid == pid
        receiver.send(ack(PUBREC, 1))
        assert receiver.expect(PUBREL).pid == 1

    def _verify_inflight(self, publisher: Wire) -> None:
        receiver = self._resume("receiver")
        assert receiver.expect(PUBREL).pid == 1
        again = [receiver.expect(PUBLISH) for _ in range(2)]
        assert [(each.pid, each.qos, each.dup, each.payload) for each in again] == [
            (2, 1, True, b"sent 1"),
            (3, 2, True, b"sent 2"),
        ]
        receiver.send(ack(PUBCOMP, 1), ack(PUBACK, 2), ack(PUBREC, 3))
        assert receiver.expect(PUBREL).pid == 3
        receiver.send(ack(PUBCOMP, 3))
        self._expect_only_new(publisher, "inflight", receiver)

    def _write_wills(self) -> None:
        watcher = self._begin("watcher")
        watcher.subscribe(self._topic("will/+"), 2)
        leave(watcher)
        for name, will_block in (("connected", block()), ("delayed", properties(will_delay=CENTURY))):
            will = will_of(V5, self._topic(f"will/{name}"), name.encode(), will_block)
            client = self._begin(name, will=will, will_qos=2)
            # After SUBACK the will is stored, and known to all nodes.
            client.subscribe(self._topic(f"unused/{name}"))
        leave(client, reason=0x04)

    def _verify_wills(self, publisher: Wire) -> None:
        watcher = self._resume("watcher")
        will = watcher.expect_message()
        assert (will.topic, will.qos, will.payload) == (self._topic("will/connected"), 2, b"connected")
        assert_properties(will)
        self._expect_only_new(publisher, "will/new", watcher)
        # The end of its session releases a delayed will.
        admitted(self._nodes[-1], V5, f"{self._prefix}-delayed", clean=True, block=None)
        assert watcher.expect_message().payload == b"delayed"

    def _write_retained(self, publisher: Wire) -> None:
        for name, payload in (("kept", b"old"), ("kept", b"new"), ("deleted", b"old"), ("deleted", b"")):
            assert publisher.publish(self._topic(f"retained/{name}"), payload, qos=1, retain=True, block=block()).reason < 0x80

    def _verify_retained(self) -> None:
        for node in self._nodes:
            reader, _ = admitted(node, V5, f"{self._prefix}-reader", clean=True, block=None)
            reader.subscribe(self._topic("retained/deleted"), 1)
            reader.subscribe(self._topic("retained/kept"), 1)
            message = reader.expect_message()
            assert (message.topic, message.payload, message.retain) == (self._topic("retained/kept"), b"new", True)
            assert_properties(message)
            leave(reader)

    def _verify_bans(self) -> None:
        for node in self._nodes:
            deadline = Deadline("a node answers a banned client")
            while (reason := attempt(node, V5, self.banned)[1].reason) == unavailable(V5):
                deadline.pause()
            assert reason == BANNED

    def _expect_only_new(self, publisher: Wire, topic: str, *subscribers: Wire) -> None:
        """The subscriptions are in force, and nothing more was queued."""
        assert publisher.publish(self._topic(topic), b"new", qos=2).reason == 0
        for subscriber in subscribers:
            assert subscriber.expect_message().payload == b"new"

    def _topic(self, name: str) -> str:
        return f"{self._prefix}/{name}"

    def _publisher(self) -> Wire:
        return admitted(self._nodes[0], V5, f"{self._prefix}-publisher", clean=True, block=None)[0]

    def _begin(self, name: str, version: int = V5, **settings: object) -> Wire:
        wire, _ = admitted(self._nodes[-1], version, f"{self._prefix}-{name}", **persistent(version, FOREVER), **settings)
        self._open.append(wire)
        return wire

    def _resume(self, name: str, version: int = V5) -> Wire:
        return resumed(self._nodes[0], version, f"{self._prefix}-{name}", **persistent(version, FOREVER))
