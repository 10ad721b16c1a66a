# SPDX-License-Identifier: Apache-2.0
"""The page of the shared groups."""

import contextlib

import pytest
from playwright.sync_api import expect

from dashboard.steps import MARKUP, confirm, expect_no_markup, first_login, press, row, visit
from groups.crew import HANGS, Crew
from groups.site import Site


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
