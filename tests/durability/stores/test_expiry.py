# SPDX-License-Identifier: Apache-2.0
"""Messages that expire while their client has not acknowledged them."""

import pytest

from harness import V5, V311, unique
from harness.faults.disks import retained
from harness.sessions import admitted, payloads_so_far, resumed
from harness.site import Site, dropped
from harness.waiting import await_fact
from harness.wire import properties

# Each with its QoS and its Message Expiry Interval.
COMMANDS = {b"stale": (1, 3), b"exact": (2, 3), b"lasting": (1, 600)}


@pytest.mark.parametrize(
    ("size", "restarts", "version"),
    [
        pytest.param(1, False, V311, id="reconnect", marks=pytest.mark.full),
        pytest.param(1, True, V5, id="restart"),
        pytest.param(3, False, V5, id="move", marks=pytest.mark.full),
    ],
)
def test_of_the_sent_messages_that_have_expired_only_qos_2_comes_again(tmp_path, size, restarts, version):
    """[MQTT5-4.3.3-7], and the departure from [MQTT5-4.4.0-1]."""
    with Site(tmp_path / "site", size) as site:
        device, _ = admitted(site.nodes[0], version, name := unique("device"))
        device.subscribe("command", 2)
        publisher, _ = admitted(site.nodes[0], V5, "publisher", clean=True, block=None)
        for payload, (qos, seconds) in COMMANDS.items():
            assert publisher.publish("command", payload, qos=qos, block=properties(message_expiry=seconds)).reason == 0
            assert device.expect_message(acknowledge=False).payload == payload
        publisher.publish("timer", b"runs", qos=1, retain=True, block=properties(message_expiry=3))
        device.reset()
        if restarts:
            site.restart()
        await_fact(lambda: not retained(site.nodes[-1], "timer"), "the commands have expired")
        device = resumed(site.nodes[-1], version, name)
        again = [device.expect_message() for _ in range(2)]
        assert [(each.payload, each.dup) for each in again] == [(b"exact", True), (b"lasting", True)]
        assert payloads_so_far(device, admitted(site.nodes[-1], V5, "other", clean=True, block=None)[0], "command", 1) == []
        assert dropped(site.nodes, "expired") == 1
