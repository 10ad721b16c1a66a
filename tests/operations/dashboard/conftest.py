# SPDX-License-Identifier: Apache-2.0
"""Headless Chromium, driven by Playwright."""

import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

from harness import DEADLINE

BROWSERS = ("chromium", "chromium-browser", "google-chrome")
PATIENCE_MS = 2 * DEADLINE * 1000


@pytest.fixture(scope="module")
def browser():
    program = next(filter(None, map(shutil.which, BROWSERS)), None)
    if program is None:
        pytest.skip("Chromium is not installed")
    expect.set_options(timeout=PATIENCE_MS)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=["--disable-gpu"])


@pytest.fixture
def console():
    """The errors that pages have logged or thrown. A test fails if it leaves any here."""
    errors = []
    yield errors
    assert errors == []


@pytest.fixture
def page(browser, console):
    context = browser.new_context(viewport={"width": 1280, "height": 900})
    context.set_default_timeout(PATIENCE_MS)
    page = context.new_page()
    page.on("console", lambda line: line.type == "error" and console.append(f"{line.text} at {line.location['url']}"))
    page.on("pageerror", lambda error: console.append(str(error)))
    yield page
    context.close()
