# SPDX-License-Identifier: Apache-2.0
"""A machine without a hardware clock is off for three days, and its clock is set after the broker has started."""

import lzma
import time
from datetime import datetime
from pathlib import Path

import pytest

from harness import V5
from harness.backup import corqtt
from harness.faults.clock import DAY, MINUTES, STEP, Machine
from harness.faults.disks import STORES, connack, needs_root, retained
from harness.login import bearer
from harness.servers.redis import store_flags
from harness.sessions import payloads_so_far, resumed, sleeper
from harness.waiting import until
from harness.wire import opened, persistent, properties

pytestmark = needs_root
CLIENT = "/api/v1/client"


def store_all(broker, name):
    """Commands and retained values for ten minutes and for ten days. Returns a session that lasts ten minutes."""
    wire, _ = opened(broker)
    for seconds in (MINUTES, 10 * DAY):
        block, payload = properties(message_expiry=seconds), f"{name} {seconds}".encode()
        assert wire.publish("command", payload, qos=1, block=block).reason == 0
        assert wire.publish(f"state/{name}/{seconds}", payload, qos=1, retain=True, block=block).reason < 0x80
    return sleeper(broker, "nothing", **persistent(V5, MINUTES))


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("restart", ["never", "before", "after"])
@pytest.mark.parametrize(
    "unset", [pytest.param(0, id="last-known"), pytest.param(-20 * 365 * DAY, id="far-behind", marks=pytest.mark.full)]
)
def test_the_first_step_ages_what_was_stored_before_the_reboot(spawn, tmp_path, store, restart, unset):
    machine = Machine(spawn, tmp_path, store)
    broker = machine.start()
    device = sleeper(broker, "command", **persistent(V5, 30 * DAY))
    (silent := opened(broker, V5, "silent", **persistent(V5, 30 * DAY))[0]).subscribe("command", 1)
    old = store_all(broker, "old")
    assert silent.expect_message(acknowledge=False).payload == f"old {MINUTES}".encode()
    broker.stop()

    machine.boot(unset)
    broker = machine.start()
    new = store_all(broker, "new")
    if restart == "before":
        broker.stop()
        broker = machine.start()
    machine.set_clock(3 * DAY)
    broker.await_line(STEP)
    left = {f"old {10 * DAY}".encode(), f"new {MINUTES}".encode(), f"new {10 * DAY}".encode()}
    until(lambda: set(retained(broker, "state/#").values()), left.__eq__, "the old value expires")
    if restart == "after":
        broker.stop()
        broker = machine.start()
        assert set(retained(broker, "state/#").values()) == left

    assert not connack(broker, old, **persistent(V5)).resumed
    assert connack(broker, new, **persistent(V5)).resumed
    assert resumed(broker, V5, "silent").expect_message().payload == f"old {10 * DAY}".encode()
    wire = resumed(broker, V5, device)
    first = wire.expect_message()
    assert first.payload == f"old {10 * DAY}".encode()
    assert 7 * DAY - 100 < first.properties["message_expiry"] <= 7 * DAY + 1
    assert payloads_so_far(wire, opened(broker)[0], "command", 1) == [f"new {MINUTES}".encode(), f"new {10 * DAY}".encode()]


def test_only_the_first_step_after_a_reboot_counts_and_people_see_the_true_time(spawn, tmp_path):
    machine = Machine(spawn, tmp_path, "fjall")
    broker = machine.start()
    api, device = bearer(broker, machine.operator.token), sleeper(broker, "command", **persistent(V5, 5 * DAY))

    def set_clock(days):
        machine.set_clock(days * DAY)
        until(
            lambda: days_ahead(api.get(f"/api/v1/mqtt/clients/{device}")["connected_at"]), lambda found: found == days, "true time"
        )

    def days_ahead(text):
        return round((datetime.fromisoformat(text).timestamp() - time.time()) / DAY)

    set_clock(100)
    resumed(broker, V5, device, **persistent(V5, 5 * DAY)).close()
    broker.stop()
    machine.boot(100 * DAY)
    api = bearer(broker := machine.start(), machine.operator.token)
    machine.set_clock(103 * DAY)
    broker.await_line(STEP)
    device, lasting = sleeper(broker, "command"), device
    set_clock(200)
    api.post("/api/v1/mqtt/message", {"topic_name": "command", "payload": "x", "qos": 1, "properties": {"message_expiry": 60}})
    [queued] = api.get(f"{CLIENT}/queue", id=device)["items"]
    assert days_ahead(queued["expires_at"]) == 200
    assert resumed(broker, V5, lasting).expect_message().properties["message_expiry"] <= 61
    assert sum(STEP in line for line in broker.lines) == 1


@pytest.mark.parametrize("store", STORES)
def test_the_downtime_in_format_1_still_counts(spawn, tmp_path, store):
    """The dump has a message for 50 years, from before a downtime of 1,000 days. Its payload is the true time of its expiry."""
    dump = lzma.decompress(Path(__file__).with_name("downtime-format-1.xz").read_bytes())
    corqtt("store", "load", "-", *store_flags(store, tmp_path), stdin=dump)
    message = resumed(spawn(arguments=store_flags(store, tmp_path)), V5, "device").expect_message()
    assert time.time() + message.properties["message_expiry"] == pytest.approx(int(message.payload), abs=DAY)


def test_a_power_cut_right_after_a_step_makes_no_downtime_of_it(spawn, tmp_path):
    machine = Machine(spawn, tmp_path, "fjall")
    machine.boot(-200 * DAY)
    broker = machine.start()
    commits = "corqtt_store_commit_seconds_count"
    device = sleeper(broker, "command", **persistent(V5, 10 * DAY))
    # its acknowledgement follows the commit of the device's leaving
    assert opened(broker)[0].publish("command", b"x", qos=1).reason == 0
    before, began = broker.metric(commits), time.monotonic()
    machine.set_clock(0)
    until(lambda: broker.metric(commits), before.__lt__, "the step is stored")
    assert time.monotonic() - began < 9, "it was only the heartbeat of an idle store"
    broker.kill()
    machine.boot(0)
    assert resumed(machine.start(), V5, device).expect_message().payload == b"x"
