# SPDX-License-Identifier: Apache-2.0
"""An output that rejected messages have filled finds out that its receiver takes others."""

import contextlib

import pytest

from harness.bridges.brokers import bridge, rule
from harness.bridges.unruly import REFUSE, Remote
from harness.outputs import kinds
from harness.outputs.cases import each
from harness.outputs.site import SIZE
from harness.wire import PUBLISH

# The receivers reject messages of the usual size, and accept those of this one.
SMALL = 100
# A limit of the bytes would leave room, since it does not count those that a sink or a bridge has in flight.
FEW_MESSAGES = {"mqtt": {"limits": {"queue-messages": 200}}}


class PickyBridge(kinds.Connecting):
    name = "bridge/hub"

    def __init__(self):
        self._remote = Remote(judge=lambda packet: REFUSE if packet.kind == PUBLISH and len(packet.payload) > SIZE else None)
        super().__init__(self._remote.bridge_port)
        self.enter_context(contextlib.closing(self._remote))

    def settings(self, _directory):
        return {"mqtt": {"bridges": [bridge(self._link.port, rule(kinds.FILTER), notifications=False)]}}

    def received(self):
        return [kinds.key_in(message.payload.decode()) for message in self._remote.messages]


@pytest.fixture
def output(kind, stack, request, tmp_path):
    if kind == "sink":
        return stack.enter_context(kinds.Sink(request.getfixturevalue("postgres"), tmp_path, bytes_max=SIZE))
    if kind == "bridge":
        return stack.enter_context(PickyBridge())
    webhook = stack.enter_context(kinds.Webhook())
    webhook.keys["buffer"] = {"disk-bytes": 10 * SIZE}
    webhook.receiver.answer = lambda request: 422 if any(len(event["payload"]) > SIZE for event in request.events) else 200
    return webhook


def filled(new_site, output, size):
    """The site, and the place of a node that refuses. Its receiver has returned."""
    site = new_site(size, output, blocks=FEW_MESSAGES)
    site.publish()
    place = (site.holder(output) + (not output.is_local)) % size
    site.fill(place, name="broken")
    output.open(site)
    return site, place


def is_open(site, output):
    return {of["state"] for of in site.queues(output)} == {"open"}


def verify_that_it_has_room_again(site, output, place, good):
    output.await_keys(good)
    site.until(lambda: is_open(site, output), "the rejected messages are set aside")
    # another node has yet to learn of the room
    output.await_keys(site.until(lambda: site.offer(1, place, name="later", size=SMALL), "a later message is taken"))
    assert sum(node.metric("corqtt_dead_letters") for node in site.nodes) > 0


@each(("sink", "bridge"), in_ci="bridge")
def test_an_output_full_of_rejected_messages_takes_a_good_one(new_site, output, size):
    site, place = filled(new_site, output, size)
    good = site.until(lambda: site.offer(1, place, name="good", size=SMALL), "a good message is taken")
    verify_that_it_has_room_again(site, output, place, good)


@each(("sink", "bridge", "webhook"), sizes=[1])
def test_a_publisher_whose_trials_were_rejected_too_gets_through_once_it_is_mended(new_site, output, size):
    site, place = filled(new_site, output, size)
    for _ in range(4):
        site.until(lambda: site.offer(1, place, name="broken"), "a trial is taken")
    good = site.until(lambda: site.offer(1, place, name="broken", size=SMALL), "a good message is taken")
    verify_that_it_has_room_again(site, output, place, good)


@each(("sink", "webhook"), sizes=[1])
def test_a_good_qos_0_message_gets_into_an_output_full_of_rejected_ones(new_site, output, size):
    site, place = filled(new_site, output, size)
    site.until(lambda: site.publish(1, place, name="good", qos=0, size=SMALL) and is_open(site, output), "there is room again")
    assert {key[:2] for key in output.received()} == {("good", 0)}
