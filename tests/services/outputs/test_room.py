# SPDX-License-Identifier: Apache-2.0
"""What a full output refuses, drops and still takes, and whose room it leaves alone."""

import contextlib

import pytest

from harness import V5, V311
from harness.backup import operator
from harness.outputs.cases import LITTLE_ROOM, QUEUED_BYTES, each
from harness.outputs.kinds import FILTER, ROOT, Reader, key_in
from harness.outputs.site import SIZE
from harness.sessions import admitted, leave, resumed, sleeper
from harness.tenants import QUOTA_EXCEEDED, put
from harness.wire import publish

# So many messages are more than a single output's share.
SHARE = QUEUED_BYTES // 2 // SIZE + 1


def far_from_the_queue(site, output):
    """The place of a node that does not have the output's queue, unless each node has its own."""
    site.publish()
    return (site.holder(output) + 1) % site.size


def watching(site, stack):
    """A plain subscriber of the output's topics, which each node routes to."""
    return stack.enter_context(contextlib.closing(Reader(site.nodes[0], FILTER)))


@each(in_ci="group")
def test_a_full_output_refuses_before_routing_and_takes_wills(new_site, output, size, stack):
    site = new_site(size, output, blocks=LITTLE_ROOM)
    watcher, far = watching(site, stack), far_from_the_queue(site, output)
    site.fill(far)
    assert len(site.acknowledged) > SHARE * 0.8
    for place in site.places:
        if output.is_local and place != far:
            site.publish(1, place)
        else:
            site.fill(place)
    assert site.client(far).publish(f"{ROOT}/exact", b"exact 2 1", qos=2, retain=True).reason == QUOTA_EXCEEDED
    with contextlib.closing(admitted(site.nodes[far], V311, "old", clean=True)[0]) as old:
        old.send(publish(V311, f"{ROOT}/old", b"old 1 1", qos=1, pid=1))
        old.expect_closed()
    site.publish(1, far, root="elsewhere")
    assert site.total(output, "refused") == len(site.refused) + 2

    for place in site.places:
        site.leave_will(place)
    (marker,) = site.publish(1, far, qos=0)
    site.until(lambda: {marker, *site.acknowledged} <= set(watcher.read()), "the subscriber has what was not refused")
    assert sorted(watcher.read()) == sorted([marker, *site.acknowledged])
    newcomer = watching(site, stack)
    (marker,) = site.publish(1, far, qos=0)
    assert site.until(newcomer.read, "the marker comes") == [marker], "a refused message is retained"

    output.open(site)
    output.verify(site)


@each(("sink", "webhook", "kafka"), in_ci="webhook")
def test_qos_0_is_dropped_from_nine_tenths_and_still_reaches_subscribers(new_site, output, size, stack):
    site = new_site(size, output, blocks=LITTLE_ROOM)
    watcher, far = watching(site, stack), far_from_the_queue(site, output)
    sent = []

    def send(count):
        sent.extend(site.publish(count, far, qos=0))
        site.until(lambda: sent[-1] in watcher.read(), "the subscriber keeps up")
        return site.total(output, "dropped")

    assert send(SHARE * 3 // 4) == 0
    # one at a time, since the queue takes what is under way
    site.until(lambda: send(1), "a message is dropped")
    assert send(SHARE) > SHARE
    assert [key for key in watcher.read() if key[1] == 0] == sent
    site.publish(1, far)
    fullest = max(site.queues(output), key=lambda of: of["bytes"])
    assert fullest["state"] == "tight"
    assert 0.9 <= fullest["bytes"] / fullest["limit_bytes"] < 1
    assert site.total(output, "refused") == 0

    output.open(site)
    output.await_keys(site.acknowledged)
    site.until(lambda: site.total(output, "count") == 0, "the queue is empty")
    kept = sorted(key for key in output.received() if key[1] == 0)
    assert kept == sent[: len(kept)]
    assert site.total(output, "dropped") == len(sent) - len(kept) > 0


@each(sizes=[1])
def test_outputs_and_clients_take_no_room_from_each_other(new_site, new_output, output, size):
    other = new_output("webhook", name="other", topics="other/#")
    site = new_site(size, output, other, blocks=LITTLE_ROOM)
    modest, _abandoned = sleeper(site.nodes[0], "modest/#"), sleeper(site.nodes[0], "abandoned/#")
    site.fill()
    assert 0.4 < len(site.acknowledged) / SHARE < 0.55
    for_other = site.publish(SHARE * 2 // 5, name="other", root="other")
    for_client = site.publish(SHARE * 4 // 5, name="modest", root="modest")
    with contextlib.closing(resumed(site.nodes[0], V5, modest)) as client:
        assert [key_in(client.expect_message().payload.decode()) for _ in for_client] == for_client

    site.publish(SHARE * 3, name="abandoned", root="abandoned")
    for_other += site.publish(5, name="other", root="other")
    for each_output in site.outputs:
        each_output.open(site)
    output.verify(site)
    assert other.await_keys(for_other) == for_other


@each(("webhook",), in_ci="webhook")
def test_a_client_uses_an_idle_output_s_share_until_the_output_needs_it(new_site, output, size):
    site, count = new_site(size, output, blocks=LITTLE_ROOM), SHARE * 8 // 5
    name = sleeper(site.nodes[0], "device/#")

    def received_of(sent):
        client = resumed(site.nodes[0], V5, name)
        keys = [key_in(client.expect_message().payload.decode())]
        while keys[-1] != sent[-1]:
            keys.append(key_in(client.expect_message().payload.decode()))
        leave(client)
        return keys

    sent = site.publish(count, name="sender", root="device")
    assert received_of(sent) == sent

    sent = site.publish(count, name="sender", root="device")
    site.fill()
    assert len(site.acknowledged) > SHARE * 0.8
    site.until(lambda: site.nodes[0].metric("corqtt_store_queued_bytes") <= QUEUED_BYTES * 1.05, "the client's queue has yielded")
    kept = received_of(sent)
    assert kept == sent[-len(kept) :]
    assert SHARE * 0.8 < len(kept) < SHARE * 1.1
    output.open(site)
    output.verify(site)


@each(("webhook",), sizes=[1])
def test_clients_that_cannot_be_trimmed_leave_an_idle_output_its_share(new_site, output, size):
    site = new_site(size, output, blocks={"mqtt": {"limits": {"queued-bytes": QUEUED_BYTES, "queue-full": "reject"}}})
    sleeper(site.nodes[0], "device/#")
    site.fill(name="sender", root="device")
    assert site.nodes[0].metric("corqtt_store_queued_bytes") < QUEUED_BYTES * 0.55
    site.fill()
    assert len(site.acknowledged) > SHARE * 0.8


@each(("sink", "webhook", "kafka"))
def test_a_shared_output_refuses_only_the_tenant_that_fills_it(new_site, output, size):
    output.serve_all_tenants()
    site = new_site(size, output, blocks=LITTLE_ROOM)
    for tenant in ("acme", "bolt"):
        put(site.nodes[0], tenant, token=operator().token)
    far = far_from_the_queue(site, output)
    site.fill(far, tenant="acme")
    assert len(site.acknowledged) > SHARE * 0.8
    site.publish(3, far, tenant="bolt", size=100)
    site.publish(3, far, size=100)
    assert site.offer(1, far, tenant="acme") == []
    output.open(site)
    output.verify(site)


@each(("sink", "webhook", "kafka"))
def test_a_restart_or_an_adoption_gives_the_tenant_that_has_filled_a_shared_output_no_room(new_site, output, size):
    output.serve_all_tenants()
    site = new_site(size, output, blocks=LITTLE_ROOM)
    for tenant in ("acme", "bolt"):
        put(site.nodes[0], tenant, token=operator().token)
    site.fill(0, tenant="acme")
    if site.cluster:
        site.lose(site.holder(output))
    else:
        site.restart()
    place = site.holder(output)
    site.until(lambda: not site.offer(1, place, tenant="acme", size=10), "the tenant is refused again")
    assert max(of["bytes"] / of["limit_bytes"] for of in site.queues(output)) < 0.98
    site.publish(3, place, tenant="bolt", size=100)
    site.publish(3, place, size=100)
    output.open(site)
    output.verify(site)


def verify_that_the_oldest_go(site, output):
    sent = site.publish(3 * SHARE)
    site.until(lambda: all(of["bytes"] <= of["limit_bytes"] for of in site.queues(output)), "the queue is within its limit")
    output.open(site)
    received = output.await_keys(sent[-SHARE // 2 :])
    output.verify_order(received)
    assert len(received) == len(set(received)) < 2 * SHARE
    assert site.total(output, "dropped") >= len(sent) - len(received)
    assert site.total(output, "refused") == 0


@each(sizes=[1])
def test_an_output_can_drop_its_oldest_instead(new_site, output, size):
    output.drop_oldest()
    verify_that_the_oldest_go(new_site(size, output, blocks=LITTLE_ROOM), output)


@each(("sink", "bridge", "group"), sizes=[1])
def test_a_written_queue_full_of_the_limits_still_applies(new_site, output, size):
    limits = {"queued-bytes": QUEUED_BYTES, "queue-full": "drop-oldest"}
    verify_that_the_oldest_go(new_site(size, output, blocks={"mqtt": {"limits": limits}}), output)


@pytest.mark.full
def test_kafka_drops_its_oldest_by_default_with_async(new_site, new_output):
    (output := new_output("kafka")).options["async"] = True
    verify_that_the_oldest_go(new_site(1, output, blocks=LITTLE_ROOM), output)
