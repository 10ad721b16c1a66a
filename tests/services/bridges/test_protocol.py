# SPDX-License-Identifier: Apache-2.0
"""The MQTT version of a bridge whose settings name none."""

import socket

import pytest

from harness import V5, V311
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.packets import accept, short_packet
from harness.bridges.testbed import until
from harness.problems import await_problem
from harness.wire import PUBLISH

V5_LEVEL, BRIDGE_LEVEL = 5, 0x84


def unversioned(port, *rules, **keys):
    block = bridge(port, *rules, **keys)
    del block["protocol"]
    return block


def answer(server, packet, level=V5_LEVEL):
    """Ends the next connection, which must ask for this level, with `packet`."""
    with server.accept()[0] as connection:
        assert short_packet(connection)[1][6] == level
        connection.sendall(packet)
        connection.shutdown(socket.SHUT_WR)
        while connection.recv(4096):
            pass


def test_what_the_remote_forbids_arrives_once_it_is_allowed(bed):
    acl = bed.directory / "acl"
    acl.write_text("topic other/#\n")
    remote = bed.broker("mosquitto", lines=[f"acl_file {acl}"])
    site = bed.site(unversioned(remote.bridge_port, rule("up/#"), notifications=False))
    site.stop()
    site.start()
    bed.client(site).publish("up/a", b"kept", qos=1, retain=True)
    await_problem(site, "the bridge hub has dead letters")
    assert report(site)["out"]["messages"] == 0
    remote.stop()
    acl.write_text("topic up/#\n")
    remote.start()
    assert bed.client(remote, "up/#").receive().payload == b"kept"


@pytest.mark.parametrize(
    "refusal",
    [b"\x20\2\0\1", b"\x20\3\0\x84\0", b"\x20\2\0\2"],
    ids=["return-code-1", "reason-0x84", "other-return-code"],
)
def test_a_remote_that_lacks_mqtt_5_gets_3_1_1_at_once(bed, server, refusal):
    site = bed.broker(bridges=[unversioned(server.getsockname()[1], rule("a", "both"), notifications=False)])
    answer(server, refusal)
    remote = accept(server, filters=["a"])
    assert report(site)["failures"] == 0
    bed.client(site).publish("a", b"arrives", qos=1)
    assert remote.expect(PUBLISH).payload == b"arrives"
    remote.close()


def test_a_remote_is_not_asked_for_less_because_it_closes(bed, server):
    bed.broker(bridges=[unversioned(server.getsockname()[1], rule("a"), notifications=False, via=False)])
    for packet in (b"", b"", b"\x20\2\0\1"):
        answer(server, packet)
    answer(server, b"", BRIDGE_LEVEL)


def test_a_written_protocol_has_no_fallback(bed, server):
    site = bed.broker(bridges=[bridge(server.getsockname()[1], rule("a"), notifications=False)])
    for _ in range(2):
        answer(server, b"\x20\2\0\1")
    site.spawned.await_line("choose another protocol")


@pytest.mark.parametrize(
    "versions", [[V311], *(pytest.param(each, marks=pytest.mark.full) for each in ([V311, V5], [V5, V311]))], ids=str
)
def test_a_bridge_that_has_run_keeps_its_last_version_and_its_session(bed, kind, versions):
    remote, site = bed.broker(kind), bed.broker()
    here, there = bed.client(site, "t/#"), bed.client(remote)
    link = bed.link(remote)
    blocks = [bridge(link.port, rule("t/#", "both"), version=version) for version in versions]
    site.set_bridges(blocks[0])
    for block in [*blocks[1:], unversioned(link.port, rule("t/#", "both"))]:
        report(site)
        link.cut(stays_down=True)
        report(site, lambda found: found["state"] == "disconnected")
        there.publish("t/waited", qos=1)
        site.set_bridges(block)
        link.is_up = True
        assert here.receive().topic == "t/waited"
    report(site)
    reader = bed.client(remote, "t/out")
    here.publish("t/out", qos=1, content_type="text")
    assert (reader.receive().property("content_type") == "text") == (versions[-1] == V5)
    there.publish("t/last", qos=1)
    assert [topic for topic, _ in until(here, "t/last") if topic != "t/waited"] == ["t/out"]
