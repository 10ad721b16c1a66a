# SPDX-License-Identifier: Apache-2.0
"""The packets of a bridge, at moments that a real remote cannot be held at."""


from harness import V311, wire
from harness.bridges.brokers import bridge, report, rule
from harness.bridges.packets import accept
from harness.http import Api
from harness.wire import PUBCOMP, PUBLISH, PUBREC, PUBREL


def start(bed, server, *rules):
    return bed.broker(bridges=[bridge(server.getsockname()[1], *rules, version=V311, notifications=False)])


def test_return_code_1_is_answered_without_the_bridge_bit(bed, server):
    site = start(bed, server, rule("a", "both"), rule("b", "in"))
    accept(server, code=1).close()
    accept(server, level=4, filters=["a", "b"]).close()
    site.spawned.await_line("returns its messages", "use protocol 5")


def test_a_remote_that_lost_its_session_gets_again_what_was_in_flight(bed, server):
    site = start(bed, server, rule("#", qos=2))
    remote, here = accept(server), bed.client(site)
    for topic in ("received", "sent"):
        here.publish(topic, qos=2)
    first, second = remote.expect(PUBLISH), remote.expect(PUBLISH)
    remote.send(wire.ack(PUBREC, first.pid))
    remote.expect(PUBREL)
    remote.close()
    remote = accept(server, present=True)
    assert remote.expect(PUBREL).pid == first.pid
    remote.close()
    remote = accept(server, present=False)
    assert remote.expect(PUBLISH).topic == "received"
    remote.send(wire.ack(PUBREC, first.pid))
    remote.send(wire.ack(PUBCOMP, remote.expect(PUBREL).pid))
    # alone, since a connection has ended at it
    again = remote.expect(PUBLISH)
    assert (again.topic, again.pid) == ("sent", second.pid)
    remote.close()


def test_the_packet_ids_of_a_lost_session_hide_no_new_message(bed, server):
    site = start(bed, server, rule("#", "in", 2))
    remote = accept(server, filters=["#"])
    remote.send(wire.publish(V311, "old", qos=2, pid=1))
    remote.expect(PUBREC)
    site.kill()
    remote.close()
    site.start()
    here, remote = bed.client(site, "#"), accept(server, filters=["#"])
    remote.send(wire.publish(V311, "new", qos=2, pid=1, dup=True))
    remote.expect(PUBREC)
    remote.send(wire.ack(PUBREL, 1))
    remote.expect(PUBCOMP)
    assert here.receive().topic == "new"
    remote.close()


def test_a_repeat_after_pubrel_is_skipped_unless_the_remote_reuses_packet_ids(bed, server):
    site = start(bed, server, rule("#", "in", 2))
    here, remote = bed.client(site, "#"), accept(server, filters=["#"])
    for topic, dup in (("a", False), ("a", True), ("b", False), ("b", True), ("end", False)):
        remote.send(wire.publish(V311, topic, qos=2, pid=1, dup=dup))
        remote.expect(PUBREC)
        remote.send(wire.ack(PUBREL, 1))
        remote.expect(PUBCOMP)
    assert [message.topic for message in here.receive(4)] == ["a", "b", "b", "end"]
    remote.close()


def test_ending_the_local_session_purges_its_queue_and_misses_nothing_later(bed, server):
    site = start(bed, server, rule("#", qos=2))
    here, remote = bed.client(site), accept(server)
    here.publish("begun", qos=2)
    pid = remote.expect(PUBLISH).pid
    remote.close()
    report(site, lambda found: found["state"] == "disconnected")
    here.publish("queued", qos=2)
    Api(site).delete("/api/v1/client/session", id="$bridge:hub")
    here.publish("later", qos=2)
    remote = accept(server, present=True)
    # alone, since the connection has ended at it
    begun = remote.expect(PUBLISH)
    remote.send(wire.ack(PUBREC, begun.pid))
    assert (begun.topic, begun.pid) == ("begun", pid)
    # in either order
    following = {packet.kind: packet for packet in (remote.receive(), remote.receive())}
    assert (following[PUBREL].pid, following[PUBLISH].topic) == (pid, "later")
    remote.close()
