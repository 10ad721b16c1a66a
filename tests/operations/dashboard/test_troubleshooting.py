# SPDX-License-Identifier: Apache-2.0
"""A device gets nothing, and an operator finds out why in Chromium. CORQTT_SCREENSHOTS names a folder for pictures."""

import os
import re

import pytest
from playwright.sync_api import expect

from harness.auth.plant import Devices, publish_numbered, refused_subscription, settings
from harness.cluster import running
from harness.sessions import leave
from operations.dashboard.steps import MARKUP, confirm, expect_no_markup, fill, first_login, press, row, visit

CAUSES = {
    "denied": r'3 messages for it dropped: denied.*"plant/keys/secret".*plant/keys/# \(deny\)',
    "..": r'1 subscription refused.*"office/<img',
    "mistyped": r'"plant/sensros/#" may be mistyped.*"plant/sensors/1"',
    "twin": "Two devices may share this client id",
    "silent": "900 unacknowledged messages",
    "overflowing": "subscriber's queue is full",
    "forgetful": r'login.*refused.*password.*User: "device"',
    "stranded": r"Its session is on node\d, which is down",
}


@pytest.fixture
def nodes(tmp_path):
    blocks, _ = settings(tmp_path)
    blocks["mqtt"] = {"limits": {"queue-messages": 50}}
    with running(tmp_path, shards=2, more=blocks, cluster={"dead-node-timeout": "300s"}) as cluster:
        cluster.await_ready()
        yield cluster.nodes


def look(page, name):
    """The page shows users' text as text, and fits a phone and a desktop."""
    expect_no_markup(page)
    for width in (375, 1280):
        page.set_viewport_size({"width": width, "height": 900})
        assert page.evaluate("document.documentElement.scrollWidth") <= width, name
        if folder := os.environ.get("CORQTT_SCREENSHOTS"):
            page.screenshot(path=f"{folder}/{name}-{width}.png", full_page=True)


def plant_causes(devices, home, other, doomed):
    devices.connect(other, "denied", "plant/+/secret", username="reader")
    refused_subscription(devices.connect(other, ".."), f"office/{MARKUP}")
    devices.connect(other, "mistyped", "plant/sensros/#")
    for node in (home, other, home):
        devices.connect(node, "twin", "plant/twin")
    devices.connect(other, "silent", "plant/busy")
    leave(devices.connect(other, "overflowing", "plant/busy"))
    devices.attempt(other, "forgetful", password=b"guess")
    leave(devices.connect(doomed, "stranded", "plant/far"))
    publisher = devices.connect(home, MARKUP)
    for topic, count in (("sensors/1", 1), ("keys/secret", 3), ("busy", 900)):
        publish_numbered(publisher, f"plant/{topic}", count)
    return publisher


def find_cause(page, home, name):
    visit(page, home, "clients")
    page.get_by_role("searchbox").fill(name)
    page.keyboard.press("Enter")
    page.get_by_role("link", name=f"Diagnose the client id {name}").click()
    diagnosis = page.get_by_role("region", name="Diagnosis")
    expect(diagnosis.get_by_role("listitem").first).to_contain_text(re.compile(CAUSES[name]))
    expect(diagnosis.locator(".good")).to_have_count(0)
    look(page, f"client-{name}")


def find_and_purge_the_longest_queue(page, home):
    visit(page, home, "clients")
    page.get_by_label("Sort by").select_option("Queue")
    expect(page.locator("th.sorted")).to_have_text("Queued")
    look(page, "clients")
    row(page, "Sessions", "").get_by_role("link").first.click()
    press(page.get_by_role("region", name="Waiting messages"), "Next")
    expect(row(page, "Waiting messages", "860")).to_be_visible()
    look(page, "queue")
    confirm(page, page, "Purge queue")
    expect(page.get_by_text("Offline, with 0 queued messages")).to_be_visible()
    confirm(page, page, "End session")
    expect(page.get_by_text("no session is stored")).to_be_visible()


def trace(page, home, publisher):
    visit(page, home, "traces")
    fill(page, Value=MARKUP)
    press(page, "Start trace")
    expect(page.get_by_text("Nothing was recorded yet")).to_be_visible()
    publisher.publish(f"plant/{MARKUP}", b'{"serial":12345678901234567890,"tags":["<img>"]}', qos=1)
    publisher.publish("office/door", b"\x00\xff\x10", qos=1)
    expect(row(page, "Events", "publish-refused")).to_contain_text("no rule matches")
    look(page, "trace")
    press(row(page, "Events", "serial"), "View")
    expect(page.get_by_role("dialog")).to_contain_text('"serial": 12345678901234567890,')
    press(page, "Hex")
    expect(page.get_by_role("dialog")).to_contain_text("0000 7b 22 73")
    look(page, "payload")
    visit(page, home, "traces")
    confirm(page, row(page, "Traces", MARKUP), "Stop")
    expect(row(page, "Traces", "Ended")).to_be_visible()
    look(page, "traces")


def use_the_other_pages(page, home, publisher):
    visit(page, home, "topics?topic=plant/keys/secret")
    expect(row(page, "Matching subscribers", "Denied")).to_contain_text("plant/keys/# (deny)")
    publish_numbered(publisher, f"plant/{MARKUP}", 100)
    expect(row(page, "Busiest topics", f"plant/{MARKUP}")).to_be_visible()
    look(page, "topics")

    visit(page, home, "bans")
    page.get_by_label("Ban by").select_option("Address or range")
    fill(page, Value="192.0.2.0/24")
    press(page, "Add ban")
    fill(page, Reason=MARKUP)
    press(page, "Ban")
    expect(row(page, "Bans", "192.0.2.0/24")).to_contain_text(MARKUP)
    look(page, "bans")

    visit(page, home, "system")
    expect(row(page, "Services", "Auth source")).to_contain_text("3 users")
    expect(row(page, "Dashboard users", "admin")).to_contain_text("Active")
    look(page, "system")

    visit(page, home, "acl?user=devcie")
    expect(row(page, "Common to all users", "plant/#")).to_be_visible()
    fill(page, Filter="office/#")
    press(page, "Add rule")
    expect(page.get_by_role("dialog")).to_contain_text("This user does not exist")


def test_each_cause_is_named_and_can_be_followed_up(nodes, page):
    home = first_login(page, nodes)
    other, doomed = (node for node in nodes if node is not home)
    with Devices() as devices:
        publisher = plant_causes(devices, home, other, doomed)
        visit(page, home, "overview")
        denied = page.get_by_role("region", name="Health").get_by_role("listitem").filter(has_text="(subscription-denied)")
        expect(denied).to_contain_text("office/<img")
        look(page, "overview-notes")
        expect(denied.get_by_role("link").first).to_have_text("Access rules")
        denied.get_by_role("link").last.click()
        expect(page.get_by_role("region", name="Diagnosis")).to_contain_text("Next step: narrow the filter")
        for name in list(CAUSES)[:-1]:
            find_cause(page, home, name)
        find_and_purge_the_longest_queue(page, home)
        trace(page, home, publisher)
        use_the_other_pages(page, home, publisher)

        visit(page, home, "publish?filter=plant/%23")
        expect(page.get_by_text("Subscribed")).to_be_visible()
        publisher.publish("plant/live", b"\x00\xff", qos=1)
        expect(row(page, "Live messages", "00 ff")).to_contain_text(f"from {MARKUP}")
        doomed.kill()
        expect(row(page, "Live messages", "Gap")).to_contain_text("No link to node")
        look(page, "publish")
        find_cause(page, home, "stranded")
