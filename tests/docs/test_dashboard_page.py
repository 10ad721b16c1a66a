# SPDX-License-Identifier: Apache-2.0
"""docs/dashboard.md. tests/dashboard does in a browser what the page describes."""

import re

from docs.examples import Examples
from harness import Deadline
from harness.broker import ROOT

DASHBOARD = Examples("dashboard.md")


@DASHBOARD.runs()
def test_the_printed_password_opens_the_dashboard(checkout):
    checkout.serve()
    deadline = Deadline("the log names the password's file")
    while "initial-password" not in checkout.broker.printed():
        deadline.pause()
    password = checkout.run(*DASHBOARD["Dashboard"]).splitlines()[0]
    login = f"""curl -sf -c cookies localhost:8080/dashboard/login --json '{{"username":"admin","password":"{password}"}}'"""
    checkout.run(login)
    assert "Choose a password of your own" in checkout.run("curl -sfL -b cookies localhost:8080/dashboard/")


def test_the_page_names_pages_buttons_and_charts_that_exist():
    sources = "".join(path.read_text() for path in (ROOT / "src/dashboard/src").rglob("*.*"))
    text = DASHBOARD.page.path.read_text()
    tables = re.findall(r"^\| (?:Chart|Page) \|.*\n((?:\|.*\n)+)", text, re.MULTILINE)
    rows = re.findall(r"^\| ([^|]+) \|", "".join(tables), re.MULTILINE)
    names = {*re.findall(r"\*\*(.+?)\*\*", text), *", ".join(rows).split(", ")}
    assert len(names) > 20
    assert {name for name in names if not re.search(f"[\"']{name}[\"',]", sources)} == set()
