# SPDX-License-Identifier: Apache-2.0
"""What an operator does in the browser."""

import re

from playwright.sync_api import expect

from harness import Deadline
from harness.login import PASSWORD

# As markup, this would add an element and log a violation of the Content-Security-Policy.
MARKUP = "<img src=x onerror=\"alert('&amp;')\">"


def visit(page, node, name):
    host, port = node.http
    return page.goto(f"http://{host}:{port}/dashboard/{name}")


def press(within, name):
    within.get_by_role("button", name=name, exact=True).click()


def fill(within, **values):
    for label, value in values.items():
        within.get_by_label(label.replace("_", " "), exact=True).fill(value)


def confirm(page, within, name):
    press(within, name)
    press(page.get_by_role("dialog"), name)
    expect(page.get_by_role("dialog")).to_have_count(0)


def row(page, table, text):
    return page.get_by_role("region", name=table, exact=True).get_by_role("row").filter(has_text=text)


def expect_no_markup(page):
    expect(page.locator("main img")).to_have_count(0)


def forget_refusals(console, *statuses):
    """The browser logs each answer with an error status, also one that the page explains."""
    console[:] = [line for line in console if not any(f"responded with a status of {status} " in line for status in statuses)]


def initial_password(nodes):
    """The password, and the node whose log names its file."""
    deadline = Deadline("a log names the file with the initial password")
    while True:
        for node in nodes:
            if found := re.search(r"[^\s=\"]*initial-password", "".join(list(node.lines))):
                return node, (node.directory / found[0]).read_text().strip()
        deadline.pause()


def first_login(page, nodes, *, health="Healthy"):
    node, password = initial_password(nodes)
    visit(page, node, "")
    fill(page, Username="admin", Password=password)
    press(page, "Log in")
    # The form is there before the script that handles it. This waits for the page's load event.
    page.wait_for_url("**/dashboard/profile")
    expect(page.get_by_text("Use at least 8 characters")).to_be_visible()
    fill(page, Current_password=password, New_password=PASSWORD, Confirm_password=PASSWORD)
    press(page, "Change password")
    expect(page.get_by_role("region", name="Health")).to_contain_text(health)
    return node
