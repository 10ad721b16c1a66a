# SPDX-License-Identifier: Apache-2.0
"""A message that the remote refuses is set aside at once, and is sent again when the remote accepts anything."""

import collections
import threading
import time

import pytest

from harness import V5, V311, wire
from harness.bridges.unruly import CLOSE, IGNORE, REFUSE
from harness.outputs import kinds, refusing
from harness.outputs.site import OutputSite, payload_of
from harness.problems import LETTERS, letters
from harness.wire import PUBLISH, PUBREL

HUB = "bridge/hub"
VERSIONS = [pytest.param(V311, marks=pytest.mark.full), V5]


class Hub(refusing.Bridge):
    """Its remote refuses the messages of the publishers in `refused`."""

    def __init__(self, version):
        super().__init__(version)
        self.refused, self.attempts = {"bad"}, collections.Counter()
        self.remote.judge = self.judge

    def judge(self, packet):
        if packet.kind != PUBLISH:
            return None
        key = kinds.key_in(packet.payload.decode())
        self.attempts[key] += 1
        return REFUSE if key[0] in self.refused else None


@pytest.fixture
def start(bed):
    def start_site(size=1, version=V5, blocks=None):
        hub = bed.enter_context(Hub(version))
        return bed.enter_context(OutputSite(bed.directory / "site", size, hub, blocks=blocks)), hub

    return start_site


def letter_count(site):
    return sum(row["count"] for row in site.api().get(LETTERS))


def await_letters(site, count):
    site.until(lambda: letter_count(site) == count, f"there are {count} dead letters")


def publish(site, payload, qos=1, topic="a", **more):
    assert site.client().publish(f"{kinds.ROOT}/{topic}", payload, qos=qos, **more).reason < 0x80


@pytest.mark.full
@pytest.mark.parametrize("size", [1, 3])
def test_a_run_of_refused_messages_holds_up_no_good_one_and_is_tried_once_more(start, size):
    (site, hub), count = start(size), 1500
    bad, good = site.publish(count, name="bad", size=0), site.publish(110, name="good", size=0)
    hub.open(site)
    assert hub.await_keys(good) == good
    site.until(lambda: hub.attempts[bad[-1]] > 1, "each has been sent once more")
    await_letters(site, count)
    (row,) = site.api().get(LETTERS)
    assert [kinds.key_in(of["payload"]) for of in letters(site.api(), HUB, node=row["node"])] == bad
    assert len(hub.remote.connects) == 1


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("is_idle", [False, True], ids=["by-a-new-message", "by-itself"])
def test_a_remote_that_has_refused_everything_gets_everything_later(start, version, is_idle):
    site, hub = start(version=version)
    hub.open(site)
    sent = site.publish(30, name="bad", size=0)
    await_letters(site, len(sent))
    hub.refused.clear()
    if not is_idle:
        site.publish(name="good")
    received = [key for key in hub.await_keys(sent) if key in sent]
    await_letters(site, 0)
    # the first may have been a single try
    assert sorted(received) == sent and received[1:] == sorted(received[1:])


@pytest.mark.parametrize(
    ("size", "event"), [(1, "kill"), *(pytest.param(3, event, marks=pytest.mark.full) for event in ("kill", "lose", "drain"))]
)
def test_refused_messages_come_back_after_the_end_of_their_node(start, size, event):
    site, hub = start(size)
    sent = site.publish(200, name="bad", size=0)
    place = site.holder(hub)
    hub.open(site)
    site.until(lambda: letter_count(site) == len(sent) and site.total(hub, "count") == 0, "all are set aside")
    if event == "kill":
        site.restart()
    elif event == "lose":
        site.lose(place)
    else:
        # the letters stay, and another node runs the bridge
        site.api().post(f"/api/v1/node/node{place + 1}/drain")
        site.until(lambda: len(hub.remote.connects) > 1, "the bridge has moved")
    hub.refused.clear()
    hub.await_keys(sent)
    await_letters(site, 0)


def test_a_retry_keeps_qos_and_expiry_and_replaces_no_newer_retained_message(start):
    site, hub = start()
    hub.open(site)
    publish(site, b"bad 2 1", 2, block=wire.properties(message_expiry=3600))
    publish(site, b"bad 1 2", topic="changed", retain=True)
    publish(site, b"bad 1 3", topic="unchanged", retain=True)
    publish(site, b"bad 1 4", block=wire.properties(message_expiry=2))
    expires = time.monotonic() + 2
    await_letters(site, 4)
    hub.remote.judge = lambda packet: REFUSE if packet.kind == PUBLISH else None
    publish(site, b"bad 1 5", topic="changed", retain=True)
    await_letters(site, 5)
    site.until(lambda: time.monotonic() > expires + 1, "a message has expired")
    hub.remote.judge = lambda _packet: None
    site.publish(name="good")
    await_letters(site, 1)
    retried = {int(of.payload.split()[2]): of for of in hub.remote.messages if of.payload.startswith(b"bad")}
    flags = {number: (of.qos, of.retain) for number, of in retried.items()}
    assert flags == {1: (2, False), 2: (1, False), 3: (1, True), 5: (1, True)}
    assert 3500 < retried[1].properties["message_expiry"] < 3600
    assert [of["payload"] for of in letters(site.api(), HUB)] == ["bad 1 4"]


@pytest.mark.parametrize("is_replaced", [True, pytest.param(False, marks=pytest.mark.full)])
def test_a_retry_at_qos_2_that_a_crash_repeats_replaces_no_newer_retained_message(start, is_replaced):
    (site, hub), is_held = start(), threading.Event()
    hub.open(site)
    publish(site, b"bad 2 1", 2, retain=True)
    await_letters(site, 1)
    hub.remote.judge = lambda packet: (is_held.set(), IGNORE)[1] if packet.kind == PUBLISH and packet.qos == 2 else None
    site.until(is_held.is_set, "the remote holds the retry back")
    if is_replaced:
        publish(site, b"good 1 2", retain=True)
    site.kill()
    hub.remote.judge = lambda _packet: None
    site.start(0)
    await_letters(site, 0)
    assert [of.retain for of in hub.remote.messages if of.payload == b"bad 2 1"] == [not is_replaced]


@pytest.mark.parametrize("kind", [PUBLISH, PUBREL], ids=["publish", "pubrel"])
def test_a_retry_at_qos_2_arrives_once_through_a_lost_connection(start, kind):
    site, hub = start()
    hub.open(site)
    for number in range(3):
        publish(site, b"bad 2 %d" % number, 2)
    site.until(lambda: letter_count(site) == 3 and site.total(hub, "count") == 0, "all are set aside")
    actions = iter([CLOSE])
    hub.remote.judge = lambda packet: next(actions, None) if packet.kind == kind else None
    await_letters(site, 0)
    assert (sorted(hub.received()), len(hub.remote.connects)) == ([("bad", 2, number) for number in range(3)], 2)


@pytest.mark.parametrize("phase", ["refusals", "retries"])
@pytest.mark.parametrize(
    ("size", "event"), [(1, "kill"), *(pytest.param(3, event, marks=pytest.mark.full) for event in ("kill", "lose"))]
)
def test_refused_messages_at_qos_2_arrive_once_through_the_end_of_their_node(start, size, event, phase):
    (site, hub), count = start(size), 40
    sent = [("bad", 2, number) for number in range(count)]
    for key in sent:
        publish(site, b"bad 2 %d" % key[2], 2)
    place, is_held = site.holder(hub), threading.Event()

    def hold_the_second_half(packet):
        """The node ends while the remote owes its answer to one message, and has answered earlier ones."""
        is_due = phase == "refusals" or len(hub.received()) > 5
        if is_due and packet.kind == PUBLISH and kinds.key_in(packet.payload.decode()) == sent[count // 2]:
            is_held.set()
        return IGNORE if packet.kind == PUBLISH and is_held.is_set() else hub.judge(packet)

    hub.remote.judge = hold_the_second_half
    hub.open(site)
    if phase == "retries":
        site.until(lambda: letter_count(site) == count and site.total(hub, "count") == 0, "all are set aside")
        hub.refused.clear()
    site.until(lambda: is_held.is_set() and letter_count(site), "the remote holds a message back")
    if event == "kill":
        site.nodes[place].kill()
    hub.remote.judge = lambda _packet: None
    if event == "kill":
        site.start(place)
    else:
        site.lose(place)
    hub.await_keys(sent)
    site.until(lambda: letter_count(site) == 0 and site.total(hub, "count") == 0, "nothing is left to send")
    assert sorted(hub.received()) == sent


@pytest.mark.parametrize(
    ("size", "event"), [(1, None), pytest.param(1, "kill", marks=pytest.mark.full), pytest.param(3, "lose", marks=pytest.mark.full)]
)
def test_retries_at_qos_2_free_a_full_room_past_a_refused_message_and_its_backlog(start, size, event):
    site, hub = start(size, blocks={"mqtt": {"limits": {"queued-bytes": 400_000}}})
    sent = [("bad", 2, number) for number in range(110)]
    for key in sent:
        publish(site, payload_of(key, refusing.BAD), 2)
    place, is_held = site.holder(hub), threading.Event()
    hub.open(site)
    site.until(lambda: site.says("a refused message waits"), "the dead letters have no room")
    # more than the session's window
    good, set_aside = site.publish(100, name="good", size=0), sorted(hub.letters(site))
    bad = [key for key in sent if key not in set_aside][:10]

    def refuse_only_the_head_of_the_queue(packet):
        key = packet.kind == PUBLISH and kinds.key_in(packet.payload.decode())
        if event and key == set_aside[len(set_aside) // 2] and not is_held.is_set():
            is_held.set()
            return IGNORE
        return REFUSE if key in bad else None

    hub.remote.judge = refuse_only_the_head_of_the_queue
    if event:
        site.until(is_held.is_set, "the remote holds a retry back")
    if event == "kill":
        site.nodes[place].kill()
        site.start(place)
    elif event == "lose":
        site.lose(place)
    accepted = [key for key in sent if key not in bad]
    hub.await_keys(accepted + good)
    site.until(lambda: hub.letters(site) == set(bad) and site.total(hub, "count") == 0, "only the bad messages are left")
    assert sorted(key for key in hub.received() if key in sent) == accepted


def test_an_mqtt_3_remote_refuses_by_three_closes_at_one_message(start):
    site, hub = start(version=V311)
    hub.open(site)
    closes = iter([CLOSE] * 2)
    hub.remote.judge = lambda packet: next(closes, None) if packet.kind == PUBLISH else None
    hub.await_keys(site.publish(name="unlucky"))
    assert letter_count(site) == 0
    hub.remote.judge = hub.judge
    (bad,), good = site.publish(name="bad"), site.publish(name="good")
    hub.await_keys(good)
    assert (hub.attempts[bad] >= 3, [of["reason"] for of in letters(site.api(), HUB)]) == (True, ["undeliverable"])
