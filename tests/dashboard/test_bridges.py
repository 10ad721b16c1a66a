# SPDX-License-Identifier: Apache-2.0
"""The page of the bridges."""

from playwright.sync_api import expect

from bridges.brokers import bridge, rule
from bridges.testbed import Bed
from dashboard.steps import first_login, row, visit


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
        expect(hub).to_contain_text("1 offline (out)")
        hub.get_by_role("link", name="2", exact=True).click()
        expect(page.get_by_role("main")).to_contain_text("$bridge:hub")
        page.close()
