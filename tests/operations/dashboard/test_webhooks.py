# SPDX-License-Identifier: Apache-2.0
"""An operator finds a failing webhook, tests it from every node, and sends dead letters again."""

import contextlib

from playwright.sync_api import expect

from harness.bridges.brokers import bridge, rule
from harness.bridges.unruly import REFUSE, Remote
from harness.cluster import client, running
from harness.problems import await_problem
from harness.servers.receiver import Receiver
from harness.wire import CONNECT, PUBLISH
from operations.dashboard.steps import MARKUP, expect_no_markup, first_login, press, row, visit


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


def test_the_overview_names_each_failing_part_once_and_dead_letters_are_sent_again(page, tmp_path):
    with contextlib.ExitStack() as stack:
        receiver = stack.enter_context(contextlib.closing(Receiver().open()))
        receiver.answer = lambda _request: 503
        remote = stack.enter_context(contextlib.closing(Remote(judge=lambda packet: REFUSE if packet.kind == CONNECT else None)))
        more = {"events": {"webhooks": [receiver.webhook()]}, "mqtt": {"bridges": [bridge(remote.bridge_port, rule("#"))]}}
        cluster = stack.enter_context(running(tmp_path, store="memory", more=more))
        node, health = first_login(page, cluster.nodes, health="problem"), page.get_by_role("region", name="Health")
        clients = [stack.enter_context(contextlib.closing(client(each))) for each in cluster.nodes]
        for text in ("The webhook backend fails: status 503", "(node1, node2, node3)"):
            expect(health.get_by_role("listitem").filter(has_text="webhook")).to_contain_text(text)
        waiting = [await_problem(each, "the webhook backend fails", "waiting events")["count"] for each in cluster.nodes]
        expect(health.get_by_role("listitem").filter(has_text="webhook")).to_contain_text(f"waiting events: {sum(waiting)} (")
        expect(health.get_by_role("link", name="The webhook backend")).to_have_attribute("href", "/dashboard/webhooks")
        expect(health.get_by_role("listitem").filter(has_text="The bridge hub")).to_contain_text("refused with 0x83")

        receiver.answer = lambda _request: 200
        remote.judge = lambda packet: REFUSE if packet.kind == PUBLISH and packet.topic == MARKUP else None
        for topic in (MARKUP, "fine"):
            clients[0].publish(topic, MARKUP.encode(), qos=1)
        health.get_by_role("listitem").filter(has_text="has dead letters").get_by_role("link").click(timeout=40_000)
        letter = row(page, "Letters", "not authorized")
        expect(letter).to_contain_text(MARKUP)
        expect_no_markup(page)
        remote.judge = lambda _packet: None
        press(letter, "Send again")
        press(page.get_by_role("dialog"), "Send")
        expect(page.get_by_text("There is no dead letter.")).to_be_visible()
        assert remote.payloads(MARKUP) == [MARKUP.encode()]
        visit(page, node, "overview")
        expect(health).to_contain_text("Healthy")
        page.close()
