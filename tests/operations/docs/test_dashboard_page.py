# SPDX-License-Identifier: Apache-2.0
"""docs/dashboard.md. tests/operations/dashboard does in a browser what the page describes."""

import re

from harness import Deadline
from harness.broker import ROOT
from harness.manual.examples import Examples

DASHBOARD = Examples("dashboard.md")


def test_the_printed_password_opens_the_dashboard(checkout):
    checkout.serve()
    deadline = Deadline("the log names the password's file")
    while "initial-password" not in checkout.broker.printed():
        deadline.pause()
    password = checkout.run("cat data/*/dashboard/initial-password").strip()
    redirect = checkout.run("curl -s -o /dev/null -w '%{http_code} %{redirect_url}' http://localhost:8080/dashboard/")
    assert redirect == "302 http://localhost:8080/dashboard/login"
    login = f"""curl -sf -c cookies localhost:8080/dashboard/login --json '{{"username":"admin","password":"{password}"}}'"""
    checkout.run(login)
    assert "Choose a password of your own" in checkout.run("curl -sfL -b cookies localhost:8080/dashboard/")


def test_the_page_names_pages_and_buttons_that_exist():
    sources = "".join(path.read_text() for path in (ROOT / "src/dashboard/src").rglob("*.*"))
    text = DASHBOARD.page.path.read_text()
    tables = re.findall(r"^\| Page \|.*\n((?:\|.*\n)+)", text, re.MULTILINE)
    rows = re.findall(r"^\| ([^|]+) \|", "".join(tables), re.MULTILINE)
    names = {*re.findall(r"\*\*(.+?)\*\*", text), *", ".join(rows).split(", ")}
    assert len(names) > 20
    assert {name for name in names if not re.search(f"[\"']{name}[\"',]", sources)} == set()
