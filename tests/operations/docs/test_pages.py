# SPDX-License-Identifier: Apache-2.0
"""The Markdown pages hold together. Links to other hosts are not fetched."""

import pytest

from harness.broker import ROOT
from harness.manual.losses import LOSSES, cells
from harness.manual.pages import Page, page_paths

PATHS = page_paths(ROOT)


@pytest.mark.parametrize("path", PATHS, ids=lambda path: str(path.relative_to(ROOT)))
def test_links_lead_to_files_and_headings(path):
    assert Page(path).broken_links() == []


def test_every_page_of_the_manual_is_reachable_from_the_readme():
    reached, pending = set(), [ROOT / "README.md"]
    while pending:
        path = pending.pop()
        if path in PATHS and path not in reached:
            reached.add(path)
            pending += [target for _, target, _ in Page(path).local_links()]
    manual = set(page_paths(ROOT / "docs"))
    assert manual
    assert manual - reached == set()


def test_missing_files_and_headings_are_found(tmp_path):
    (tmp_path / "other.md").write_text("# `$SYS` topics\n## Twice\n## Twice\n```sh\n# a comment\n```\n")
    good = ["other.md", "other.md#sys-topics", "other.md#twice-1", "#own", "https://example.org/gone.md"]
    bad = ["gone.md", "other.md#twice-2", "other.md#a-comment", "#twice"]
    rows = "".join(f"| [text]({link}) |\n" for link in good + bad)
    (tmp_path / "page.md").write_text(f"# Own\n\n| Link |\n|---|\n{rows}")
    assert Page(tmp_path / "page.md").broken_links() == bad


def test_the_crash_script_understands_the_table_of_losses():
    """`scripts/crash.sh --table` takes its expectations from the words in docs/delivery-guarantees.md."""
    assert {loss for *_, loss in cells()} == set(LOSSES)
