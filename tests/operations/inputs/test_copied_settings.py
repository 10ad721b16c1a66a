# SPDX-License-Identifier: Apache-2.0
"""Copying what the broker shows of its settings changes nothing."""

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from harness import V5
from harness.broker import ROOT, SpawnedBroker
from harness.command_line import check
from harness.http import Api
from harness.sessions import sleeper
from harness.wire import PUBACK, opened, publish

Start = Callable[..., SpawnedBroker]


def test_uncommenting_the_listeners_and_limits_of_the_documented_file_changes_nothing(tmp_path: Path) -> None:
    text = (ROOT / "configs/corqtt.yml").read_text()
    limits = re.search(r"^  limits:\n(    .*\n)+", text, re.MULTILINE)[0]
    changed = text.replace(limits, re.sub(r"^    #(?=[a-z])", "    ", limits, flags=re.MULTILINE))
    changed = re.sub(r"^  #(tcp|ws|http):$", r"  \1:", changed, flags=re.MULTILINE)
    assert all(line in changed for line in ("\n  tcp:", "\n  http:", "\n    queue-messages:"))
    reports = []
    for each in (text, changed):
        (tmp_path / "corqtt.yml").write_text(each)
        status, report = check(tmp_path, "--conf=corqtt.yml")
        assert status == 0, report
        reports.append([line for line in report.splitlines() if re.search(r":(1883|1882|8080)\b", line)])
    assert reports[0] == reports[1]
    assert all(f"127.0.0.1:{port}" in str(reports[1]) for port in (1883, 1882, 8080))


def with_copied_settings(spawn: Start) -> tuple[SpawnedBroker, dict]:
    """A broker whose settings file is the API's answer of one with the defaults, and that answer."""
    shown = Api(spawn(level="info")).get("/api/v1/mqtt/config")
    return spawn(level="info", conf=json.dumps(shown)), shown


def test_a_broker_with_the_settings_that_the_api_shows_has_the_same_ones(spawn: Start) -> None:
    broker, shown = with_copied_settings(spawn)
    assert [shown["mqtt"]["limits"][key] for key in ("queue-messages", "queue-bytes", "queue-full")] == [None] * 3
    assert Api(broker).get("/api/v1/mqtt/config") == shown


@pytest.mark.full
def test_the_settings_that_the_api_shows_do_not_shrink_a_stored_queue(spawn: Start) -> None:
    broker, _ = with_copied_settings(spawn)
    sleeper(broker, "t")
    publisher, _ = opened(broker)
    for _ in range(1010):
        publisher.send(*(publish(V5, "t", b"x", qos=1, pid=pid) for pid in range(1, 101)))
        assert {publisher.expect(PUBACK).reason for _ in range(100)} == {0}
    assert broker.metric("corqtt_messages_dropped_total") == 0
