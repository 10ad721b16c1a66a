# SPDX-License-Identifier: Apache-2.0
"""An operator finds a failing webhook, and tests it from every node."""

import contextlib

from playwright.sync_api import expect

from cluster.figures import client, running
from dashboard.steps import MARKUP, expect_no_markup, first_login, press, row, visit
from harness.receiver import Receiver


def test_a_failing_webhook_is_shown_and_tested(page, tmp_path):
    with contextlib.ExitStack() as stack:
        receiver = stack.enter_context(contextlib.closing(Receiver().open()))
        receiver.answer = lambda _request: 401
        webhook = receiver.webhook(events=["client.connected", "message.publish"], topics=[MARKUP])
        cluster = stack.enter_context(running(tmp_path, store="memory", more={"events": {"webhooks": [webhook]}}))
        visit(page, first_login(page, cluster.nodes), "webhooks")
        client(cluster.nodes[1]).close()
        failing, result = row(page, "Webhooks", "node2"), page.get_by_role("region", name="Result of the test")
        for text in ("Failing", "401 Unauthorized; check headers", " s old", MARKUP):
            expect(failing).to_contain_text(text)
        expect(row(page, "Webhooks", "node1")).to_contain_text("No event yet")
        expect_no_markup(page)
        press(failing, "Send test")
        expect(result.get_by_text("status 401")).to_have_count(3)
        receiver.answer = lambda _request: 200
        press(failing, "Send test")
        expect(result.get_by_text("status 200")).to_have_count(3)
        expect(failing.get_by_text("Up", exact=True)).to_be_visible()
        page.close()
