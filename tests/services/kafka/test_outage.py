# SPDX-License-Identifier: Apache-2.0
"""A Kafka that is killed, stands still, or lacks a topic."""

import contextlib
import itertools
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import DEADLINE, V5, unique
from harness.outputs.kafka_bridge import await_empty, await_sent, numbered, numbers_of, outcome, publish_numbered
from harness.problems import await_problem
from harness.servers.kafka import Kafka
from harness.waiting import await_fact
from harness.wire import PUBACK, Wire, publish

BURST = 20


@pytest.fixture(scope="module")
def own_kafka():
    """Creates no topic by itself. A test leaves it running."""
    # after a kill, Kafka starts only when its former session has timed out
    with contextlib.closing(Kafka({"auto.create.topics.enable": "false", "broker.session.timeout.ms": 3000})) as running:
        yield running


class Load:
    """Numbered QoS 1 messages from a publisher to a subscriber, who must get each one."""

    def __init__(self):
        self.acknowledged = []
        self.is_over = False
        self._numbers = itertools.count()

    def run(self, broker):
        """Returns when `is_over` is set, or the broker is gone."""
        with contextlib.closing(Wire(broker, V5)) as publisher, contextlib.closing(Wire(broker, V5)) as subscriber:
            subscriber.connect()
            subscriber.subscribe("load")
            publisher.connect("publisher")
            while not self.is_over and self._burst(publisher, subscriber):
                # some 2,000 messages a second
                time.sleep(0.01)

    def _burst(self, publisher, subscriber):
        numbers = list(itertools.islice(self._numbers, BURST))
        publisher.send(*(publish(V5, "load", numbered(number), qos=1, pid=at + 1) for at, number in enumerate(numbers)))
        for number in numbers:
            if (answer := publisher.receive()) is None:
                return False
            assert (answer.kind, answer.reason) == (PUBACK, 0)
            self.acknowledged.append(number)
            if (message := subscriber.receive()) is None:
                return False
            assert message.payload == numbered(number)
        return True

    def go_on(self, running, seconds=0):
        """Returns once more messages were acknowledged and so much time has passed."""
        count, end = len(self.acknowledged) + 10 * BURST, time.monotonic() + seconds

        def has_gone_on():
            assert not running.done(), f"the load has ended: {running.exception()}"
            return len(self.acknowledged) >= count and time.monotonic() >= end

        await_fact(has_gone_on, "MQTT goes on", DEADLINE + seconds)


@pytest.mark.parametrize("outage_seconds", [2, pytest.param(30, marks=pytest.mark.full)])
def test_nothing_acknowledged_is_lost_when_kafka_and_the_broker_are_killed(own_kafka, bridged, spawn, outage_seconds):
    topic, load = unique("t"), Load()
    own_kafka.create(topic, 3)
    broker, bridge = bridged(own_kafka.address(), store="fjall", options={"topic": topic, "required-acks": -1})
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        stack.callback(setattr, load, "is_over", True)
        running = pool.submit(load.run, broker)
        await_sent(broker, 500)
        own_kafka.kill()
        try:
            load.go_on(running, outage_seconds / 2)
            broker.kill()
            running.result()
            broker = spawn(conf=bridge.conf(), arguments=bridge.store_flags("fjall"), level="info")
            running = pool.submit(load.run, broker)
            load.go_on(running, outage_seconds / 2)
        finally:
            own_kafka.start()
        await_sent(broker, 1)
        load.go_on(running)
    running.result()
    await_empty(broker)

    found = numbers_of(own_kafka.read(topic))
    first_copies = list(dict.fromkeys(found))
    missing = set(load.acknowledged) - set(found)
    print(f"acknowledged {len(load.acknowledged)}, missing {len(missing)}, repeats {len(found) - len(first_copies)}")
    assert not missing
    assert first_copies == sorted(first_copies)
    assert outcome(broker, "retried") > 0


def test_a_kafka_that_stands_still_is_given_up_after_write_timeout(own_kafka, bridged, client):
    topic = unique("t")
    own_kafka.create(topic)
    broker, _ = bridged(own_kafka.address(), options={"topic": topic, "write-timeout": 1})
    one = client(broker)
    await_sent(broker, 1)
    own_kafka.process.send_signal(signal.SIGSTOP)
    try:
        assert set(publish_numbered(one, "a", range(500))) == {0x10}
        await_problem(broker, "cannot reach Kafka", "write-timeout")
        broker.await_line("cannot reach Kafka", "write-timeout")
    finally:
        own_kafka.process.send_signal(signal.SIGCONT)
    await_empty(broker, DEADLINE * 2)
    assert list(dict.fromkeys(numbers_of(own_kafka.read(topic)))) == list(range(500))


def test_a_missing_topic_is_one_line_and_holds_up_no_other(own_kafka, bridged, client):
    topic, missing = unique("t"), unique("missing")
    own_kafka.create(topic)
    broker, _ = bridged(own_kafka.address(), options={"topic": topic}, routes=[{"filter": "routed", "topic": missing}])
    one = client(broker)
    for name in ("routed", "other"):
        publish_numbered(one, name, range(10))
    await_sent(broker, 11)
    await_fact(lambda: broker.metric("corqtt_bridge_errors_total", cause="missing_topic") >= 2, "the topic is missed twice")
    assert (broker.metric("corqtt_bridge_up"), outcome(broker, "sent")) == (0, 11)
    # `create` expects a topic that stays empty, and the bridge may fill this one at once
    own_kafka.admin("create", missing, 1)
    await_sent(broker, 21)
    assert numbers_of(own_kafka.read(missing)) == list(range(10))
    assert len([line for line in broker.lines if missing in line and "does not exist" in line]) == 1
