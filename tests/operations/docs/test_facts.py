# SPDX-License-Identifier: Apache-2.0
"""The manual agrees with the code on levels, formats, routes and metrics."""

import re

import pytest

from harness.broker import ROOT
from harness.http import Api
from harness.manual.pages import Page, page_paths

INDEX = ROOT / "docs/README.md"
INTERNALS = ROOT / "docs/internals"
RELEASES = "docs/reference/releases.md"
MANUAL = [ROOT / "README.md", *page_paths(ROOT / "docs")]


def text(path):
    return (ROOT / path).read_text()


def section(path, heading):
    return re.split(r"\n#+ ", text(path).split(f"# {heading}\n")[1])[0]


def test_the_protocol_level():
    highest = max(map(int, re.findall(r": Self = Self\((\d+)\)", text("cluster/src/level.rs"))))
    listed = re.findall(r"^\| (\d+) \|", section("docs/internals/links.md", "Protocol levels"), re.MULTILINE)
    assert list(map(int, listed)) == list(range(1, highest + 1))
    of_releases = re.findall(r"^\| [\d.]+ \| (\d+) \|", section(RELEASES, "Protocol levels"), re.MULTILINE)
    assert of_releases[-1] == str(highest)
    assert re.search(r"the protocol level becomes (\d+)", text("CHANGELOG.md"))[1] == str(highest)


@pytest.mark.parametrize(
    ("row", "source", "constant"),
    [
        ("Store rows", "src/store/src/rows.rs", "FORMAT"),
        ("Raft log entries", "cluster/src/entry.rs", "VERSION"),
        ("log.journal", "cluster/src/raft/journal.rs", "VERSION"),
        ("Raft snapshots", "cluster/src/machine/snapshot.rs", "SNAPSHOT_VERSION"),
        ("placement", "cluster/src/machine/placement.rs", "VERSION"),
        ("Backups", "src/store/src/backup/file.rs", "VERSION"),
        ("HTTP logins", "src/login/src/sync.rs", "STATE_FORMAT"),
        ("users-seen.json", "src/auth/src/shared_users/baseline.rs", "FORMAT"),
        ("token-keys", "src/auth/src/source/jwt/key_file.rs", "VERSION"),
        ("stamp on a message", "shards/src/sinks/stamp.rs", "FORMAT"),
        ("corqtt_sink_progress", "src/sinks/src/progress.rs", "FORMAT"),
        ("full outputs", "src/node/src/cluster/output_levels.rs", "FORMAT"),
        ("damage.json", "src/store/src/damage/record.rs", "FORMAT"),
    ],
)
def test_the_newest_version_of_a_format(row, source, constant):
    (cells,) = (line.split("|") for line in section(RELEASES, "Formats").splitlines() if row in line)
    versions = re.findall(r"\d+", cells[2].split(" from ")[0])
    assert versions[-1] == re.search(rf"const {constant}: u\d+ = (\d+);", text(source))[1]


@pytest.mark.parametrize(("link", "prefix"), [("[spool]", "spool"), ("[delay queue]", "delay")])
def test_the_version_of_a_kind_of_sessions(link, prefix):
    (row,) = (line for line in section(RELEASES, "Formats").splitlines() if link in line)
    assert set(re.findall(r"\d+", row.split("|")[2])) == set(re.findall(rf"\${prefix}-(\d+)-", text("shards/session/src/kind.rs")))


def test_each_named_metric_is_in_the_code():
    sources = [path for folder in ("src", "shards", "cluster", "quic") for path in (ROOT / folder).rglob("*.rs")]
    words = {word.removeprefix("corqtt_") for path in sources for word in re.findall(r'"(\w+)"', path.read_text())}
    pages = [page for page in MANUAL if not page.is_relative_to(INTERNALS) and page.name != "metrics.md"]
    named = {name for page in pages for name in re.findall(r"`corqtt_(\w*[a-z])[`{]", page.read_text())}
    assert len(named) > 10
    assert named - words == set()


def test_each_named_route_exists(broker):
    routes = [re.sub(r"\{\w+\}", "[^/]+", path) for path in Api(broker).get("/openapi.json")["paths"]]
    named = {path for page in MANUAL for path in re.findall(r"(/api/v1/[\w/-]*\w)", page.read_text())}
    assert len(named) > 10
    # a table of routes names the prefix that they share
    missing = {path for path in named if not any(re.fullmatch(route, path) or route.startswith(f"{path}/") for route in routes)}
    assert missing == set()


def test_the_index_lists_every_page_outside_the_internals():
    listed = {target for _, target, _ in Page(INDEX).local_links()}
    assert {page for page in page_paths(ROOT / "docs") if not page.is_relative_to(INTERNALS)} - listed == {INDEX}
