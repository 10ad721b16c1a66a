# SPDX-License-Identifier: Apache-2.0
"""A colleague opens a link to a page, and has to log in first."""

import contextlib
from urllib.parse import urlencode

import pytest
import yaml
from playwright.sync_api import expect

from harness import V5
from harness.broker import SpawnedBroker
from harness.login import PASSWORD
from harness.wire import opened
from operations.dashboard.steps import fill, initial_password, press, visit
from operations.dashboard.tree import operators

NAME = "pump &?%2F=ü"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = SpawnedBroker(conf=yaml.safe_dump(operators(tmp_path_factory.mktemp("operators"))))
    try:
        with contextlib.closing(opened(node, V5, NAME, keep_alive=0)[0]) as client:
            client.publish(f"plant/{NAME}", b"running", qos=1, retain=True)
            yield node
    finally:
        node.kill()


def log_in_at(page, node, link, user="eve", password=PASSWORD):
    visit(page, node, link)
    fill(page, Username=user, Password=password)
    press(page, "Log in")


def address(node, link):
    host, port = node.http
    return f"http://{host}:{port}/dashboard/{link}"


@pytest.mark.parametrize(
    ("link", "shown"),
    [
        (f"clients?{urlencode({'id': NAME})}", "Online"),
        (f"tree?{urlencode({'topic': f'plant/{NAME}'})}", "running"),
        pytest.param("dead-letters", "Only admins may read dead letters.", marks=pytest.mark.full),
    ],
    ids=["client", "topic", "hyphen"],
)
def test_the_linked_page_opens_after_the_login(page, node, link, shown):
    log_in_at(page, node, link)
    expect(page).to_have_url(address(node, link))
    expect(page.get_by_text(shown, exact=True).first).to_be_visible()


@pytest.mark.full
def test_the_linked_page_opens_after_the_first_change_of_the_password(page, spawn):
    node, password = initial_password([spawn()])
    log_in_at(page, node, "bans?search=x", "admin", password)
    page.wait_for_url("**/dashboard/profile?*")
    # A second try at the link asks for the password again.
    visit(page, node, "bans?search=x")
    fill(page, Current_password=password, New_password=PASSWORD, Confirm_password=PASSWORD)
    press(page, "Change password")
    expect(page).to_have_url(address(node, "bans?search=x"))
    page.close()


def test_a_login_leads_only_to_a_page_of_the_dashboard(page, node):
    host, port = node.http
    elsewhere = [f"{start}{host}:{port}/healthz" for start in ("http://", "//", "/\\", "/dashboard/a/../..//")]
    elsewhere += ["javascript:void(0)", "/api/v1/backup", "/dashboard/../healthz"]
    visit(page, node, "login")
    script = """async (queries) => {
      const { nextPage } = await import('/dashboard/assets/lib/forms.js');
      return queries.filter((query) => (history.replaceState(null, '', `?${query}`), nextPage()));
    }"""
    assert page.evaluate(script, [urlencode({"next": target}) for target in elsewhere]) == []
    log_in_at(page, node, f"login?{urlencode({'next': elsewhere[1]})}")
    expect(page).to_have_url(address(node, "overview"))
