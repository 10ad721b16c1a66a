# SPDX-License-Identifier: Apache-2.0
"""Delayed messages outlast restarts, crashes, lost and removed nodes, backups and reboots."""

import collections
import shutil
import time

import pytest

from harness import LARGE_DEADLINE, V5
from harness.client import World
from harness.faults.clock import STEP, Clock, Machine
from harness.faults.disks import needs_root
from harness.login import bearer
from harness.servers.redis import store_flags
from harness.sessions import admitted, await_adoption, payloads_so_far, resumed, sleeper
from harness.site import Site
from harness.traffic.delayed import DAY, PUBLISHED, ROUTE, WAITING, await_waiting, listed, schedule, seconds_of
from harness.waiting import until
from harness.wire import opened, persistent

pytestmark = pytest.mark.full

# Their delays pass several levels, and their times are spread over twelve seconds.
JOBS = [(4 + number % 13, "job", b"%d " % number + bytes(200)) for number in range(2000)]


def verify_once(site, names, place=-1):
    """Each of these sessions has each job once, when none waits any more."""
    await_waiting(site, 0)
    world = World(site.nodes[place], V5)
    subscribers = [world.connect(name, clean=False) for name in names]
    for subscriber in subscribers:
        arrived = collections.Counter(message.payload for message in subscriber.receive(len(JOBS), LARGE_DEADLINE))
        assert arrived == collections.Counter(payload for *_, payload in JOBS)
    site.client(place).publish("job", b"end", qos=2)
    assert [subscriber.receive().payload for subscriber in subscribers] == [b"end"] * len(names)


def await_first_due(site):
    site.until(lambda: site.nodes[0].metric(PUBLISHED), "the first jobs are due")


def without_times(rows):
    return [{key: value for key, value in row.items() if key not in ("due_at", "node")} for row in rows]


@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_a_node_that_is_lost_with_its_disk_loses_none_and_doubles_none(new_site, place):
    site = new_site(3)
    # sessions of the lost node, on both of its shards, and of another node
    names = [sleeper(site.nodes[at], "job") for at in (place, place, place, 2)]
    schedule(site.client(place), JOBS, qos=2)
    site.until(lambda: site.nodes[place].metric(PUBLISHED), "the first jobs are due")
    # some have only just been acknowledged
    schedule(site.client(place), [(DAY << number, "late", b"") for number in range(5)], qos=2)
    assert site.nodes[place].metric(WAITING) > len(JOBS) / 4
    site.nodes[place].kill()
    shutil.rmtree(site.directory / str(place))
    await_adoption(site.cluster, place)
    await_waiting(site, 5)
    site.until(lambda: site.api().get(ROUTE)["complete"], "the list no longer misses the adopted node")
    assert site.api().delete(ROUTE, filter="late")["cancelled"] == 5
    verify_once(site, names)


@pytest.mark.doubles
@pytest.mark.parametrize("step", ["due:300", "forward:300"])
def test_a_crash_amid_a_publication_loses_none_and_doubles_none(site, step, monkeypatch):
    names = [sleeper(node, "job") for node in (*site.nodes, *[site.nodes[0]] * 5)]
    site.nodes[0].stop()
    with monkeypatch.context() as patch:
        patch.setenv("CORQTT_CRASH_AT", step)
        site.start(0)
    schedule(site.client(), JOBS, qos=2)
    site.until(lambda: not site.nodes[0].is_running, "the node crashes")
    site.nodes[0].kill()
    site.start(0)
    verify_once(site, names)


def test_a_node_that_leaves_hands_them_over(new_site):
    site = new_site(3)
    names = [sleeper(site.nodes[place], "job") for place in (0, 2)]
    schedule(site.client(), JOBS, qos=2)
    await_first_due(site)
    site.ctl().run("remove", "node1", "--yes", "--force", status=None)
    assert site.nodes[0].wait() == 0
    verify_once(site, names)


@pytest.mark.parametrize("event", ["restart", "restore_elsewhere"])
def test_they_keep_their_ids_and_are_not_early(site, event):
    name = sleeper(site.nodes[-1], "job")
    schedule(site.client(), [(DAY + number, "late", b"%d" % number + bytes(300)) for number in range(1000)])
    before, due = listed(site, limit=1000), time.time() + 15
    schedule(site.client(), [(15, "job", b"soon")])
    getattr(site, event)()
    assert resumed(site.nodes[0], V5, name).expect_message().payload == b"soon"
    assert time.time() >= due
    await_waiting(site, 1000)
    after = listed(site, limit=1000)
    assert without_times(after) == without_times(before)
    assert seconds_of(after[0]) == pytest.approx(seconds_of(before[0]), abs=1)


@pytest.mark.parametrize("store", ["fjall", "redb"])
def test_what_became_due_during_a_stop_comes_in_order_with_other_shards(spawn, tmp_path, store):
    flags = store_flags(store, tmp_path / "store")
    broker = spawn(arguments=flags, shards=3)
    name, payloads = sleeper(broker, "job"), [b"%d" % number for number in range(3)]
    schedule(opened(broker)[0], [(5, "job", payloads[2]), (4, "job", payloads[1]), (3, "job", payloads[0])])
    broker.stop()
    time.sleep(5.5)
    broker = spawn(arguments=flags, shards=1)
    until(lambda: broker.metric(PUBLISHED), (3).__eq__, "all are published")
    assert payloads_so_far(resumed(broker, V5, name), opened(broker)[0], "job", 1) == payloads


@needs_root
def test_the_time_that_a_machine_was_off_counts_once_its_clock_is_set(spawn, tmp_path):
    machine = Machine(spawn, tmp_path, "fjall")
    broker = machine.start()
    name = sleeper(broker, "job", **persistent(V5, 30 * DAY))
    schedule(opened(broker)[0], [(2 * DAY, "job", b"due"), (5 * DAY, "job", b"later")])
    broker.stop()
    machine.boot(0)
    broker = machine.start()
    machine.set_clock(3 * DAY)
    broker.await_line(STEP)
    assert resumed(broker, V5, name).expect_message().payload == b"due"
    (row,) = bearer(broker, machine.operator.token).get(ROUTE)["items"]
    assert seconds_of(row) == pytest.approx(time.time() + 5 * DAY, abs=120)


@pytest.mark.parametrize("size", [1, 3])
def test_a_unix_time_holds_after_the_clock_is_corrected(tmp_path, size):
    hour, clock = 3600, Clock(tmp_path)
    clock.set_clock(hour)
    with Site(tmp_path / "site", size, is_hasty=True, env=clock.environment, runtime="epoll") as site:
        name = sleeper(site.nodes[-1], "job")
        subscriber = resumed(site.nodes[-1], V5, name)
        publisher, _ = admitted(site.nodes[0], V5, "publisher", clean=True, block=None)
        schedule(publisher, [(int(time.time()) + hour + 5, "job", b"in an hour"), (6, "job", b"delay")])
        clock.set_clock(-hour)
        assert subscriber.expect_message().payload == b"delay"

        due = int(time.time()) + 4
        schedule(publisher, [(due, "job", b"soon"), (1, "job", b"marker")])
        assert subscriber.expect_message().payload == b"marker"
        clock.set_clock(0)
        assert subscriber.expect_message().payload == b"soon"
        assert time.time() >= due

        if site.cluster:
            site.cluster.await_copies(0, LARGE_DEADLINE)
            site.nodes[0].kill()
            await_adoption(site.cluster, 0)
        else:
            site.restart()
        assert sum(node.metric(WAITING) for node in site.living) == 1
        clock.set_clock(hour)
        # a crash may repeat a QoS 1 message
        subscriber = resumed(site.nodes[-1], V5, name)
        assert b"in an hour" in (subscriber.expect_message().payload for _ in range(2))
