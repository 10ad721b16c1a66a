# SPDX-License-Identifier: Apache-2.0
"""A listing has the first 16 KiB of a payload, and View shows all of it."""

import contextlib
import json

import pytest
import yaml
from playwright.sync_api import expect

from harness import V5
from harness.bridges.brokers import bridge, rule
from harness.bridges.unruly import REFUSE, Remote
from harness.sessions import leave
from harness.wire import PUBLISH, opened, persistent
from operations.dashboard.steps import press, row, visit
from operations.dashboard.tree import log_in, operators

LARGE = json.dumps({"lines": "x" * 22 * 1024, "total": 42}).encode()


@pytest.mark.full
def test_a_job_a_queued_message_and_a_dead_letter_are_seen_whole(page, spawn, tmp_path):
    def judge(packet):
        return REFUSE if packet.kind == PUBLISH and packet.topic == "jobs/large" else None

    with contextlib.closing(Remote(judge=judge)) as remote:
        settings = operators(tmp_path) | {"mqtt": {"bridges": [bridge(remote.bridge_port, rule("#"))]}}
        node = spawn(conf=yaml.safe_dump(settings))
        for name, topic_filter in (("worker", "$share/billing/jobs/+"), ("archive", "jobs/+")):
            wire, _ = opened(node, V5, name, **persistent(V5))
            wire.subscribe(topic_filter, 1)
            leave(wire)
        with contextlib.closing(opened(node)[0]) as publisher:
            for topic, payload in (("jobs/small", b"1"), ("jobs/large", LARGE), ("jobs/small", b"2")):
                publisher.publish(topic, payload, qos=1)
        log_in(page, node)
        pages = {
            "groups?id=$share/billing/jobs/%2B": "Backlog",
            "clients?id=archive": "Waiting messages",
            "dead-letters": "Letters",
        }
        for link, table in pages.items():
            visit(page, node, link)
            press(row(page, table, "jobs/large"), "View")
            expect(page.get_by_role("dialog").locator("pre")).to_contain_text('"total": 42')
            with page.expect_download() as download:
                press(page, "Download")
            assert download.value.path().read_bytes() == LARGE
        page.close()
