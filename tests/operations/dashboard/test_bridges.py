# SPDX-License-Identifier: Apache-2.0
"""Bridges and sinks, on their own page and among the clients."""

import socket

import yaml
from playwright.sync_api import expect

from harness.bridges.brokers import bridge, rule
from harness.bridges.testbed import Bed
from operations.dashboard.steps import first_login, row, visit


def test_a_bridge_shows_its_state_queue_and_error(page, tmp_path):
    with Bed(tmp_path) as bed:
        link = bed.link(bed.broker())
        site = bed.site(bridge(link.port, rule("#")))
        first_login(page, [site.spawned])
        visit(page, site, "bridges")
        hub = row(page, "Bridges to other brokers, and sinks", "hub")
        expect(hub).to_contain_text("Connected since")
        link.cut(stays_down=True)
        expect(hub).to_contain_text("closed without CONNACK")
        for qos in (0, 1, 1):
            bed.client(site).publish("a", qos=qos)
        expect(hub).to_contain_text("1 outgoing, reason: offline")
        hub.get_by_role("link", name="2", exact=True).click()
        expect(page.get_by_role("main")).to_contain_text("$bridge:hub")
        page.close()


def test_a_sink_whose_database_is_down_is_online_on_no_page(page, spawn):
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        database = {"url": f"postgresql://corqtt@127.0.0.1:{refusing.getsockname()[1]}/plant", "table": "readings"}
        sink = {"name": "readings", "topics": ["plant/#"], "postgresql": database, "columns": {"topic": "topic"}}
        node = first_login(page, [spawn(conf=yaml.safe_dump({"sinks": [sink]}))], health="problem")
        problem = page.get_by_role("region", name="Health").get_by_text("has a problem")
        expect(problem).to_have_css("font-family", page.evaluate("getComputedStyle(document.body).fontFamily"))
        visit(page, node, "clients?search=$bridge:")
        expect(row(page, "Sessions", "sink readings")).to_contain_text("Disconnected")
        page.get_by_role("link", name="$bridge:$sink-readings", exact=True).click()
        expect(page.locator("#facts")).to_contain_text("Disconnected")
        expect(page.get_by_text("Online", exact=True)).to_have_count(0)
        page.close()
