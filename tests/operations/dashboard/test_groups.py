# SPDX-License-Identifier: Apache-2.0
"""The page of the shared groups."""

import contextlib
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from harness import login
from harness.site import Site
from harness.traffic.crew import HANGS, Crew
from operations.dashboard.steps import MARKUP, confirm, expect_no_markup, first_login, forget_refusals, press, row, visit


@pytest.mark.parametrize("node_count", [1, pytest.param(3, marks=pytest.mark.full)])
def test_a_backlog_is_found_read_and_purged(page, tmp_path, node_count):
    with contextlib.ExitStack() as stack:
        site = stack.enter_context(contextlib.closing(Site(tmp_path, node_count)))
        crew = stack.enter_context(contextlib.closing(Crew(site.nodes, MARKUP, "jobs")))
        node = first_login(page, site.nodes)
        worker = crew.hire(HANGS)
        crew.publish(54)
        visit(page, node, "groups")
        group = row(page, "Shared groups", MARKUP)
        expect(group.get_by_role("cell").nth(2)).to_contain_text("50")
        expect_no_markup(page)
        group.get_by_role("link").click()
        expect(row(page, "Members", worker.id).get_by_role("cell").nth(3)).to_have_text("4")
        waiting = row(page, "Backlog", "jobs/job")
        expect(waiting).to_have_count(10)
        first_page = waiting.all_inner_texts()
        press(page.get_by_role("region", name="Backlog"), "Next")
        expect(page.get_by_role("button", name="Previous")).to_be_visible()
        assert not set(first_page) & set(waiting.all_inner_texts())
        expect_no_markup(page)

        page.set_viewport_size({"width": 375, "height": 700})
        assert page.evaluate("document.documentElement.scrollWidth") <= 375
        confirm(page, page.get_by_role("main"), "Purge backlog")
        expect(page.locator("#notice")).to_contain_text("lost 50 waiting messages")
        expect(page.locator("#facts")).to_contain_text("Keeping up")
        expect(page.get_by_role("region", name="Backlog")).to_be_hidden()
        page.close()


@pytest.fixture
def crew(page, tmp_path):
    """The group $share/workers/jobs/#, on a broker at which the page has logged in."""
    with contextlib.closing(Site(tmp_path, 1)) as site, contextlib.closing(Crew(site.nodes, root="jobs")) as crew:
        first_login(page, site.nodes)
        yield crew
        page.close()


def open_group(page, crew):
    visit(page, crew.nodes[0], f"groups?id={quote(crew.filter, safe='')}")


@pytest.mark.full
def test_a_group_that_ends_while_its_page_is_open_says_so(page, crew, console):
    worker = crew.hire(HANGS)
    crew.publish(10)
    open_group(page, crew)
    expect(row(page, "Backlog", "jobs/job").first).to_be_visible()
    api = login.log_in(crew.nodes[0])
    api.delete("/api/v1/client/session", id=worker.id)
    # This drops the backlog, if the group keeps one for its next member.
    assert api.request("DELETE", "/api/v1/group/backlog", group="workers", filter="jobs/#").status in (200, 404)
    expect(page.get_by_text("This group has ended")).to_be_visible()
    expect(page.locator("#facts")).to_be_hidden()
    expect(page.get_by_role("region", name="Backlog")).to_be_hidden()
    expect(page.get_by_role("main").get_by_role("button")).to_have_text(["Pause"])
    expect(row(page, "Members", worker.id)).to_have_count(0)
    page.close()
    forget_refusals(console, 404)


@pytest.mark.full
def test_a_phone_marks_the_worker_that_hangs(page, crew):
    hung, *slow = (crew.hire(seconds) for seconds in (HANGS, 6, 6))
    crew.publish(60)
    page.set_viewport_size({"width": 375, "height": 700})
    open_group(page, crew)
    marked = row(page, "Members", "May hang")
    crew.until(marked.count, "a member is marked", 60)
    expect(marked).to_contain_text([hung.id])
    for worker in slow:
        expect(row(page, "Members", worker.id)).to_contain_text("Online")
    expect(page.locator("#facts")).to_contain_text("1 member may hang")
    assert page.evaluate("document.documentElement.scrollWidth") <= 375
