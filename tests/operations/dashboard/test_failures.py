# SPDX-License-Identifier: Apache-2.0
"""What a page shows in place of its data: words, and never JSON, the API's names or "Loading…" for good."""

import re

import pytest
import yaml
from playwright.sync_api import expect

from harness.broker import ROOT, SpawnedBroker
from harness.http import Api
from operations.dashboard.steps import fill, forget_refusals, press, visit
from operations.dashboard.tree import log_in, operators


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = SpawnedBroker(conf=yaml.safe_dump(operators(tmp_path_factory.mktemp("operators"))))
    yield node
    node.kill()


@pytest.fixture(autouse=True)
def operator(page, node, console):
    log_in(page, node)
    yield
    page.close()
    forget_refusals(console, 400, 401, 404)


@pytest.mark.parametrize(
    ("link", "text"),
    [
        ("groups?id=$share/nobody/jobs", "There is no such group"),
        ("traces?id=gone", "There is no such trace"),
        ("clients?offline_for=soon", '"Offline for at least" must be'),
        ("clients?tenant=nobody", "nobody"),
        ("client", "There is nothing at /dashboard/client"),
        ("../api/v1/traces/gone/download", "There is no such trace"),
    ],
)
def test_a_link_to_nothing_is_explained(page, node, link, text):
    visit(page, node, link)
    main = page.get_by_role("main")
    expect(main.get_by_role("alert").or_(main.get_by_role("status")).filter(has_text=text).first).to_be_visible()
    expect(main).not_to_contain_text(re.compile(r'Loading…|\{"|GET /|offline_for', re.IGNORECASE))


def test_an_error_names_the_field_by_its_label(page, node):
    visit(page, node, "clients")
    fill(page.locator("#prune"), Offline_for="soon")
    press(page, "Preview")
    expect(page.get_by_role("dialog")).to_contain_text('"Offline for" must be')


def test_a_download_after_the_login_has_ended_leads_back_to_it(page, node):
    visit(page, node, "system")
    backup = page.get_by_role("link", name="Download a backup").get_attribute("href")
    visit(page, node, "assets/icon.svg")
    page.context.clear_cookies()
    visit(page, node, f"..{backup}")
    expect(page.get_by_role("alert")).to_have_text("You are not logged in")
    page.get_by_role("link", name="Go to the dashboard").click()
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()


def test_a_program_that_accepts_html_still_gets_json(node):
    answer = Api(node).request("GET", "/api/v1/nothing", headers={"Accept": "text/html, */*"})
    assert answer.expect(404)["error"] == "not found"


def test_a_form_that_is_sent_before_its_script_has_loaded_waits_for_it(page, node):
    held = []
    page.route("**/pages/bans.js", lambda route: held.append(route))
    host, port = node.http
    with page.expect_request("**/pages/bans.js"):
        page.goto(f"http://{host}:{port}/dashboard/bans", wait_until="commit")
    fill(page, Value="early")
    press(page, "Add ban")
    held[0].continue_()
    expect(page.get_by_role("dialog")).to_contain_text("early")


def test_each_command_in_the_table_of_causes_becomes_a_link(page, node):
    steps = re.findall(r'"([^"]*corqtt ctl[^"\n]*)"[,;]', (ROOT / "shards/session/src/causes.rs").read_text())
    steps = [step for step in steps if "\n" not in step]
    assert len(steps) > 20
    visit(page, node, "profile")
    script = """async (steps) => {
      const { withLinks } = await import('/dashboard/assets/lib/commands.js');
      return steps.map((step) => withLinks(step).map((part) => part.textContent ?? part).join(''));
    }"""
    assert [text for text in page.evaluate(script, steps) if re.search("ctl|--", text)] == []
    quoted = r'Last topic: "a\" corqtt ctl users".'
    assert page.evaluate(script, [quoted]) == [quoted]
