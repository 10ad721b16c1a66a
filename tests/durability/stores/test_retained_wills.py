# SPDX-License-Identifier: Apache-2.0
"""A single broker stores a will before CONNACK, also that of a clean session, and publishes it after a crash."""

import contextlib
import os
import random
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from durability.stores.test_limit import LIMIT, fill
from harness import V5, Deadline
from harness.backup import Operator, corqtt
from harness.broker import SpawnedBroker
from harness.faults.power import Power
from harness.faults.slow_disk import slow_disk
from harness.servers.redis import Redis, store_flags
from harness.servers.service import Reply, Request, Service
from harness.sessions import is_unanswered, leave, sleeper
from harness.traffic.presence import asking, await_status, fleet, online, statuses, storm, unstored
from harness.wire import CONNACK, opened, persistent

pytestmark = pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles keep nothing")

Start = Callable[..., SpawnedBroker]
COMMITS = "corqtt_store_commit_seconds_count"


@pytest.fixture
def start(spawn: Start, tmp_path: Path) -> Start:
    """Starts a broker on the same store each time."""
    return lambda **settings: spawn(arguments=store_flags("fjall", tmp_path / "store"), level="info", **settings)


@pytest.fixture
def service() -> Iterator[Service]:
    with contextlib.closing(Service()) as service:
        yield service


@pytest.mark.parametrize("way", ["fjall", pytest.param("redb", marks=pytest.mark.full)])
def test_devices_that_stay_away_after_a_power_cut_are_offline(spawn: Start, tmp_path: Path, way: str) -> None:
    flags, power = store_flags(way, tmp_path / "store"), Power(tmp_path / "store", tmp_path, random.Random(1))
    spawn(arguments=flags).stop()
    power.prepare()
    broker = spawn(arguments=flags, env=power.env, shards=2)
    devices = fleet(broker, "status", 20)
    devices["status/assigned"] = online(broker, "status/assigned", "")
    devices["status/persistent"] = online(broker, "status/persistent", **persistent(V5))
    broker.kill()
    power.cut()
    broker = spawn(arguments=flags, shards=3)
    await_status(broker, "status/+", devices, b"offline")
    broker.stop()
    report = corqtt("store", "check", *flags)
    assert b"sessions: 1\n" in report and b"wills: 0\n" in report


@pytest.mark.full
def test_redis_keeps_the_wills_too(spawn: Start) -> None:
    with contextlib.closing(Redis()) as redis:
        broker = spawn(arguments=store_flags("redis", None, redis))
        devices = fleet(broker, "status", 20)
        broker.kill()
        broker = spawn(arguments=store_flags("redis", None, redis))
        await_status(broker, "status/+", devices, b"offline")
        broker.stop()


def test_a_will_makes_connack_wait_and_its_commit_is_shared(start: Start, tmp_path: Path) -> None:
    stall = tmp_path / "stall"
    broker = start(env=slow_disk(tmp_path, stall_file=stall), shards=1)
    before = broker.metric(COMMITS)
    stall.touch()
    try:
        devices = [asking(broker, f"status/{number}", will_retain=number % 2 == 0) for number in range(50)]
        opened(broker)
        assert all(is_unanswered(device, 0) for device in devices)
    finally:
        stall.unlink()
    assert [device.expect(CONNACK).reason for device in devices] == [0] * 50
    assert broker.metric(COMMITS) - before < 10
    assert unstored(broker) == 0


def test_a_crash_publishes_the_wills_that_were_neither_discarded_nor_published(start: Start) -> None:
    broker = start(shards=2)
    name = sleeper(broker, "status/+")
    leave(online(broker, "status/left"))
    online(broker, "status/broken", will_qos=1).close()
    await_status(broker, "status/+", ["status/broken"], b"offline")
    # these CONNECTs wait for later commits of both shards
    connected = [*fleet(broker, "other", 8).values(), online(broker, "status/plain", will_retain=False, will_qos=1)]
    connected.append(online(broker, "status/last", will_qos=1))
    broker.kill()
    broker = start(shards=2)
    await_status(broker, "status/+", ["status/last"], b"offline")
    await_status(broker, "status/+", ["status/left", "status/plain"], b"online")
    watcher, _ = opened(broker, V5, name, **persistent(V5))
    wills: list[str] = []
    while (message := watcher.expect_message()).topic != "status/end":
        wills += [message.topic] * (message.payload == b"offline")
        if (message.topic, message.payload) == ("status/plain", b"offline"):
            opened(broker)[0].publish("status/end", qos=1)
    assert sorted(wills) == ["status/broken", "status/last", "status/plain"]


def with_login(service: Service, directory: Path) -> str:
    """Settings under which the user `device` may use every topic."""
    service.passwords["device"], service.rules["device"] = "pw", {"#": 3}
    source = {"auth-mode": 1, "acl-mode": 1, "auth-url": service.url("/auth"), "acl-url": service.url("/acl"), "timeout": "1m"}
    (directory / "source.yml").write_text(yaml.safe_dump(source))
    return yaml.safe_dump({"auth": {"way": 1, "datasource": "http", "conf-path": str(directory / "source.yml")}})


@contextlib.contextmanager
def slow_rules(service: Service, user: str) -> Iterator[threading.Event]:
    """The service holds back this user's rules. The event is set once the broker has asked for them."""
    asked, released, usual = threading.Event(), threading.Event(), service.reply

    def reply(request: Request) -> Reply:
        if (request.path, request.fields["user"]) == ("/acl", user):
            asked.set()
            released.wait()
        return usual(request)

    service.reply = reply
    try:
        yield asked
    finally:
        released.set()
        service.reply = usual


def test_a_will_that_waits_for_its_rules_outlives_a_second_crash_and_yields_to_a_new_connection(
    start: Start, service: Service, tmp_path: Path
) -> None:
    conf = with_login(service, tmp_path)
    service.passwords["other"], service.rules["other"] = "pw", {"#": 3}
    device: dict[str, Any] = {"username": "device", "password": b"pw"}
    other: dict[str, Any] = {"username": "other", "password": b"pw"}
    broker = start(conf=conf, shards=1)
    connected = [online(broker, topic, **device) for topic in ("status/gone", "status/back")]
    broker.kill()
    for is_last in (False, True):
        with slow_rules(service, "device") as asked:
            broker = start(conf=conf, shards=1)
            assert asked.wait(Deadline("the broker asks for the rules").left())
            # its commit has whatever the start did to the stored wills
            connected.append(online(broker, "status/back" if is_last else "status/new", "", **other))
            if not is_last:
                broker.kill()
    await_status(broker, "status/+", ["status/gone", "status/new"], b"offline", **other)
    deadline = Deadline("the old will has yielded")
    while broker.metric("corqtt_messages_dropped_total", shard=0, reason="will-superseded") != 1:
        deadline.pause()
    assert statuses(broker, "status/+", **other)["status/back"] == b"online"


def test_devices_that_are_back_at_once_stay_online(start: Start) -> None:
    broker = start(shards=3)
    devices = fleet(broker, "status", 30)
    broker.kill()
    broker = start(shards=3)
    devices = {topic: online(broker, topic, (None, "")[at % 2]) for at, topic in enumerate(devices)}
    await_status(broker, "status/+", devices, b"online")
    broker.kill()
    await_status(start(shards=3), "status/+", devices, b"offline")


def test_a_full_store_admits_a_clean_session_and_counts_its_will(start: Start) -> None:
    broker = start(conf=f"mqtt: {{limits: {{store-bytes: {LIMIT}}}}}", shards=1)
    sleeper(broker, "filler")
    fill(broker, "filler")
    device = asking(broker, "status/1")
    assert device.expect(CONNACK).reason == 0
    deadline = Deadline("the will is counted")
    while unstored(broker) != 1:
        deadline.pause()


def test_a_will_replaces_its_topics_value_in_a_full_store(start: Start) -> None:
    conf = f"mqtt: {{limits: {{store-bytes: {LIMIT}}}}}"
    broker = start(conf=conf, shards=3)
    devices = fleet(broker, "status", 12)
    sleeper(broker, "filler")
    fill(broker, "filler")
    for device in devices.values():
        device.close()
    await_status(broker, "status/+", devices, b"offline")
    broker.stop()
    await_status(start(conf=conf), "status/+", devices, b"offline")


@pytest.mark.full
def test_a_disk_that_hangs_admits_a_clean_session_after_connect_timeout(start: Start, tmp_path: Path) -> None:
    stall = tmp_path / "stall"
    broker = start(conf="mqtt: {limits: {connect-timeout: 2s}}", env=slow_disk(tmp_path, stall_file=stall))
    stall.touch()
    try:
        device = asking(broker, "status/1")
        assert device.expect(CONNACK).reason == 0
        device.expect_alive()
        broker.await_line("limit reached", "will-unstored")
    finally:
        stall.unlink()


def test_a_restored_broker_publishes_the_wills_of_its_backup(start: Start, spawn: Start, tmp_path: Path) -> None:
    operator = Operator(tmp_path)
    broker = start(conf=yaml.safe_dump(operator.settings))
    devices = fleet(broker, "status", 6)
    flags = store_flags("fjall", tmp_path / "restored")
    corqtt("restore", "-", *flags, stdin=operator.back_up(broker))
    await_status(spawn(arguments=flags), "status/+", devices, b"offline")


@pytest.mark.full
@pytest.mark.timeout(1200)
def test_each_device_with_a_connack_ends_as_offline_when_the_broker_is_killed_amid_a_storm(start: Start) -> None:
    draw, broker = random.Random(1), start(shards=2)
    for turn in range(int(os.environ.get("CORQTT_TEST_ROUNDS", "20"))):
        admitted = storm(broker, f"turn{turn}", 1000, draw.randint(1, 1000), broker.kill)
        broker = start(shards=2)
        await_status(broker, f"turn{turn}/+", admitted, b"offline")
        print(f"round {turn}: {len(admitted)} devices had a CONNACK, and are offline")
