# SPDX-License-Identifier: Apache-2.0
"""What becomes of queued messages when their rule changes, and of a conversation whose rules cannot loop."""

import pytest

from harness import V5, V311
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.testbed import until
from harness.login import first_login
from harness.problems import LETTERS, await_problem, letters
from harness.waiting import await_fact
from services.bridges.sites import SIZES, BridgeSite

HUB = "bridge/hub"


@pytest.mark.parametrize("direction", ["out", "in"])
@pytest.mark.parametrize("qos", [1, pytest.param(2, marks=pytest.mark.full)])
def test_messages_whose_rule_has_gone_can_be_resent_once_it_is_back(bed, direction, qos):
    remote = bed.broker("mosquitto")
    link = bed.link(remote)

    def with_rule(topic_filter):
        return bridge(link.port, rule(topic_filter, direction, qos, local="here/", remote="there/"))

    site = bed.site(with_rule("sensors/#"))
    admin, ends = first_login(site.spawned), [(site, "here/"), (remote, "there/")]
    (source, old), (target, new) = ends if direction == "out" else reversed(ends)
    sender, receiver = bed.client(source), bed.client(target, f"{new}#")
    link.cut(stays_down=True)
    report(site, lambda found: found["state"] == "disconnected")
    sender.publish(f"{old}sensors/unacknowledged", b"x", qos=0, retain=True)
    for number in range(100):
        sender.publish(f"{old}sensors/a", b"%d" % number, qos=qos)
    site.set_bridges(with_rule("sensor/#"))
    link.is_up = True
    await_fact(lambda: len(letters(admin, HUB)) >= 100, "all are set aside")
    assert {(of["topic"], of["direction"], of["reason"]) for of in letters(admin, HUB)} == {
        (f"{old}sensors/a", direction, "no-rule")
    }
    await_problem(site, "the bridge hub has dead letters")
    site.spawned.await_line("no rule takes a message")
    refused = admin.post(f"{LETTERS}/resend", source=HUB)
    assert (refused["sent"], "no rule of the bridge" in refused["error"]) == (0, True)

    site.set_bridges(with_rule("sensors/a"))
    report(site)
    assert admin.post(f"{LETTERS}/resend", source=HUB)["sent"] == 100
    assert [(of.topic, of.payload) for of in receiver.receive(100)] == [(f"{new}sensors/a", b"%d" % at) for at in range(100)]


def test_a_message_that_the_remote_has_had_is_no_dead_letter(bed):
    remote = bed.broker()
    link = bed.link(remote)
    site = bed.site(bridge(link.port, rule("t/#")))
    remote.set_bridges(bridge(site.bridge_port, rule("t/theirs")))
    report(remote)
    link.cut(stays_down=True)
    report(site, lambda found: found["state"] == "disconnected")
    bed.client(remote).publish("t/theirs", qos=1)
    report(remote, lambda found: found["out"]["messages"] == 1)
    bed.client(site).publish("t/ours", qos=1)
    # Not through the link: after a close, the bridge tries at once without corqtt-via, and then learns no id of the remote.
    site.set_bridges(bridge(remote.bridge_port, rule("other")))
    report(site, lambda found: found["queued"] == 0)
    assert [of["topic"] for of in letters(first_login(site.spawned), HUB)] == ["t/ours"]


def test_what_no_rule_has_ever_asked_for_is_no_dead_letter(bed):
    remote = bed.broker("mosquitto")
    bed.client(remote, "stale", client_id="plant-7", clean=False, session_expiry_interval=60).disconnect()
    site = bed.site(bridge(remote.bridge_port, rule("wanted", "in"), client_id="plant-7"))
    here, there = bed.client(site, "#"), bed.client(remote)
    for topic in ("stale", "wanted"):
        there.publish(topic, qos=1)
    assert until(here, "wanted") == []
    found = report(site, lambda found: found["in"]["skipped"]["no-rule"] == 1 == found["in"]["messages"])
    assert (found["problems"], letters(first_login(site.spawned), HUB)) == ([], [])


@pytest.mark.full
@pytest.mark.parametrize(
    ("version", "rules"),
    [(V311, [rule("req"), rule("res", "in"), rule("other", "both")]), (V5, [rule("#", "both")])],
    ids=["no-way-back", "marked"],
)
@pytest.mark.parametrize("size", SIZES)
def test_a_client_that_polls_is_not_taken_for_a_loop(bed, version, rules, size):
    remote = bed.broker()
    site = BridgeSite(bed, size, bridge(remote.bridge_port, *rules, version=version))
    site.report()
    client, service = bed.client(site.other_node(), "res"), bed.client(remote, "req")
    for _ in range(200):
        client.publish("req", b"get", qos=1)
        service.receive()
        service.publish("res", b"ok", qos=1)
        client.receive()
    found = site.report(lambda found: found["in"]["messages"] == 200)
    assert (found["out"]["skipped"]["loop"], found["in"]["skipped"]["loop"]) == (0, 0)
