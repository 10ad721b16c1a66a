# SPDX-License-Identifier: Apache-2.0
"""Tries the controls of any page without knowing them, and collects what goes wrong."""

import contextlib
import re

from playwright.sync_api import Error

from harness import DEADLINE, Deadline
from operations.dashboard.steps import forget_refusals

# Counts what the page waits for. A request counts until the script that awaits it has run.
COUNT_PENDING = """
window.pending = 0;
for (const [owner, name] of [[window, 'fetch'], [Response.prototype, 'json']]) {
  const original = owner[name];
  owner[name] = function (...given) {
    pending++;
    return original.apply(this, given).finally(() => setTimeout(() => pending--));
  };
}
navigation.addEventListener('navigate', (event) => {
  if (!event.destination.sameDocument && event.downloadRequest === null && !event.destination.url.includes('/api/')) pending++;
});
"""
# What the page still waits for after so many seconds. A form stays busy while a dialog of its own is open.
WAITS_FOR = """async (seconds) => {
  function awaited() {
    if (document.readyState !== 'complete' || pending > 0) return 'a request';
    if (document.body.innerText.includes('Loading…')) return '"Loading…"';
    return (document.querySelector('dialog[open]') ?? document).querySelector('form[aria-busy]') && 'a busy form';
  }
  const end = performance.now() + 1000 * seconds;
  while (awaited() && performance.now() < end) await new Promise((resolve) => setTimeout(resolve, 20));
  return awaited();
}"""
# The first control that was not tried, and its name. Controls that delete rows or search for others come after those of the rows.
# Of equal buttons in a table, the last row's is taken.
NEXT_CONTROL = """(tried) => {
  const within = document.querySelector('dialog[open]') ?? document.querySelector('main');
  const controls = within.querySelectorAll('button:not([aria-disabled]), form:not(:has(button)), a[href^="/api/"]');
  const label = (control) => (control.matches('form') ? 'form' : (control.ariaLabel ?? control.textContent));
  const name = (control) => `${control.closest('dialog, [id]:not(button)').id}: ${label(control)}`;
  const order = ['.danger', '#sources button', '#prune button, #choose button, #watch button, #subscribe button', 'form'];
  const rank = (control) => order.findLastIndex((selector) => control.matches(selector));
  const endsDialog = (control) => control.matches('dialog form > .actions > *');
  const isOpen = (control) => control.checkVisibility() && !tried.includes(name(control)) && !endsDialog(control);
  const open = [...controls].filter(isOpen).sort((a, b) => rank(a) - rank(b));
  const control = open.findLast((other) => name(other) === name(open[0]));
  return control && { control, name: name(control) };
}"""
RAW = re.compile(r'\{"|\b[A-Z][a-z]+_[a-z]+|\bundefined\b|\bnull\b|\[object |\bNaN\b|Cannot read properties|is not a function')


class Tour:
    """`typed` has the text for each field, by its name."""

    def __init__(self, page, console, typed):
        self._page, self._console, self._typed = page, console, typed
        self.faults, self.pressed = [], set()
        page.add_init_script(COUNT_PENDING)

    def try_page(self):
        """Stops at the page's first fault, which each later step would find again."""
        address, tried, known = self._page.url, [], len(self.faults)
        self.check("loading")
        while len(self.faults) == known and (control := self._next_control(tried)):
            self._page.evaluate("window.isSamePage = true")
            self._use(control, tried[-1])
            while self._page.get_by_role("dialog").count():
                self._try_dialog(tried[-1])
            if not self._page.evaluate("window.isSamePage"):
                self._page.goto(address)
                self.check("loading")

    def check(self, step):
        """Waits until the page is at rest, and notes its faults."""
        page, found = self._page, [self._await_rest()]
        if page.evaluate("document.contentType") != "text/html":
            found.append("a raw answer")
        shown = page.locator("body").inner_text()
        found += [f"raw text {text!r}" for text in RAW.findall(shown)]
        if page.evaluate("document.documentElement.scrollWidth") > page.viewport_size["width"]:
            found.append("wider than the screen")
        # The tour asks for things that it has deleted, or that exist.
        forget_refusals(self._console, 404, 409, 412)
        self.faults += [f"{page.url}, {step}: {fault}" for fault in (*found, *self._console) if fault]
        self._console.clear()

    def _await_rest(self):
        """Returns what the page still waits for when the time is up."""
        deadline = Deadline("the page is at rest")
        while True:
            # A navigation ends the script with an error.
            with contextlib.suppress(Error):
                waits_for = self._page.evaluate(WAITS_FOR, DEADLINE)
                return waits_for and f"{waits_for} stays"
            deadline.pause()

    def _next_control(self, tried):
        found = self._page.evaluate_handle(NEXT_CONTROL, tried).get_properties()
        if not found:
            return None
        tried.append(found["name"].json_value())
        return found["control"].as_element()

    def _use(self, control, step):
        form = control.evaluate_handle("(control) => control.closest('form')").as_element()
        if form and control.evaluate("(control) => control.type !== 'button'"):
            for field in form.query_selector_all("input:visible, textarea"):
                if text := self._typed.get(field.get_attribute("name")):
                    field.fill(text)
            if not form.evaluate("(form) => form.checkValidity()"):
                self.faults.append(f"{self._page.url}, {step}: the tour has no text for a field")
        tag = control.evaluate("(control) => control.localName")
        self.pressed.add(control.text_content())
        if tag == "form":
            control.evaluate("(form) => form.requestSubmit()")
        elif tag == "a":
            with self._page.expect_download():
                control.click()
        else:
            control.click()
        self.check(step)

    def _try_dialog(self, step):
        """Tries the dialog's own controls, and then confirms it. Closes it if that fails."""
        tried, dialog = [], self._page.get_by_role("dialog").last.element_handle()
        while control := self._next_control(tried):
            self._use(control, f"{step}{tried[-1]}")
        close, *confirm = dialog.query_selector_all("form > .actions > button")
        if confirm:
            self._use(confirm[0], f"{step}, confirmed")
        with contextlib.suppress(Error):
            if dialog.is_visible():
                close.click()
        self.check(f"{step}, closed")
