# SPDX-License-Identifier: Apache-2.0
"""A bridge that the settings no longer have takes nothing more, and keeps its queue."""

import pytest

from harness.bridges.brokers import bridge, rule, set_bridges
from harness.bridges.testbed import three_nodes, until
from harness.login import first_login
from harness.ports import free_ports
from harness.waiting import await_fact
from services.bridges.sites import SIZES, BridgeSite

PAYLOADS = [b"%d" % number for number in range(100)]


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("change", [BridgeSite.reload_with, BridgeSite.restart_with], ids=["reload", "restart"])
def test_a_renamed_bridge_takes_nothing_more_and_sends_its_queue_when_it_returns(bed, size, change):
    remote = bed.broker()
    link = bed.link(remote)
    link.cut(stays_down=True)
    hub, there = bridge(link.port, rule("up/#")), bed.client(remote, "up/#")
    site = BridgeSite(bed, size, hub)
    client_id, here = site.await_down()["client_id"], bed.client(site.other_node())
    for payload in PAYLOADS:
        here.publish("up/a", payload, qos=1)
    change(site, hub | {"name": "other", "topics": [rule("other")]})
    assert site.await_retired()["queue"] == len(PAYLOADS)
    bed.client(site.nodes[0]).publish("up/ignored", qos=1)
    link.is_up = True
    change(site, hub)
    assert site.report()["client_id"] == client_id
    bed.client(site.nodes[0]).publish("up/end", qos=1)
    assert until(there, "up/end") == [("up/a", payload) for payload in PAYLOADS]
    await_fact(lambda: site.session("other") is None, "the session without a queue ends", 60)


def test_a_command_drops_the_queue_of_a_removed_bridge(bed):
    site = BridgeSite(bed, 1, bridge(free_ports(1)[0], rule("#")))
    bed.client(site.nodes[0]).publish("a", qos=1)
    site.reload_with()
    assert site.await_retired()["queue"] == 1
    first_login(site.nodes[0]).delete("/api/v1/client/session", id="$bridge:hub")
    assert site.session() is None


@pytest.mark.full
def test_a_session_goes_on_collecting_while_another_node_has_its_bridge(bed):
    remote = bed.broker()
    hub = bridge(remote.bridge_port, rule("up/#"))
    _, running, others = three_nodes(bed, hub)
    here, there = bed.client(others[0]), bed.client(remote, "up/#")
    set_bridges(running, hub | {"name": "other", "topics": [rule("other")]})
    for payload in PAYLOADS:
        here.publish("up/a", payload, qos=1)
    assert [message.payload for message in there.receive(len(PAYLOADS), seconds=60)] == PAYLOADS
