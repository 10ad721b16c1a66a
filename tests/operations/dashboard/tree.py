# SPDX-License-Identifier: Apache-2.0
"""What the tests and the benchmark of the topic tree share."""

import re

from playwright.sync_api import expect

from harness import V5
from harness.login import PASSWORD, dashboard_command
from harness.wire import PUBACK, publish
from operations.dashboard.steps import visit

WINDOW = 100


def operators(directory):
    """The settings of a dashboard with the admin ann and the viewer eve."""
    users = directory / "dashboard-users.json"
    for name, role in (("ann", "admin"), ("eve", "viewer")):
        dashboard_command("passwd", users, name, f"--role={role}", stdin=PASSWORD)
    return {"dashboard": {"users-file": str(users)}}


def log_in(page, node, user="ann"):
    host, port = node.http
    assert page.request.post(f"http://{host}:{port}/dashboard/login", data={"username": user, "password": PASSWORD}).ok


def open_tree(page, node, query=""):
    visit(page, node, f"tree?{query}")
    expect_state(page, "Live")


def expect_state(page, state):
    expect(page.locator("#live-state")).to_have_text(state)


def item(page, name):
    return page.get_by_role("treeitem").filter(has=page.locator(".name").get_by_text(name, exact=True))


def expect_rows(page, *names):
    expect(page.locator("#tree .name")).to_have_text(list(names))


def expect_fact(page, label, value):
    facts = page.get_by_role("region", name="Details").locator("dl > div")
    expect(facts.filter(has=page.locator("dt", has_text=re.compile(f"^{label}$"))).locator("dd")).to_have_text(value)


def retain(wire, values):
    """Publishes retained messages, and returns when the broker has them all."""
    messages = list(values.items())
    for first in range(0, len(messages), WINDOW):
        batch = messages[first : first + WINDOW]
        wire.send(*(publish(V5, *message, qos=1, retain=True, pid=pid) for pid, message in enumerate(batch, 1)))
        for _ in batch:
            assert wire.expect(PUBACK).reason < 0x80
