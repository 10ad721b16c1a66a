# SPDX-License-Identifier: Apache-2.0
"""The generated reference is that of this tree."""

import re
import subprocess
from collections import defaultdict

import pytest
import yaml

from harness import DEADLINE
from harness.broker import ROOT, binary
from operations.docs.reference import pages, printed

EVERY_SOURCE = "Every auth source"
# The datasource, or None for Kafka's file, and the headings of the tables with its keys.
FILES = {
    "file": (EVERY_SOURCE, "Users file"),
    "redis": (EVERY_SOURCE, "Redis auth source"),
    "mysql": (EVERY_SOURCE, "MySQL and PostgreSQL auth source"),
    "postgresql": (EVERY_SOURCE, "MySQL and PostgreSQL auth source"),
    "http": (EVERY_SOURCE, "HTTP auth source"),
    "jwt": (EVERY_SOURCE, "JWT auth source"),
    None: ("Kafka bridge",),
}


def test_no_generated_file_is_stale():
    stale = [str(path.relative_to(ROOT)) for path, text in pages().items() if path.read_text() != text]
    assert not stale, f"run scripts/reference.sh, which writes {', '.join(stale)}"


def documented_keys(headings):
    """The keys of each block, by the block's path."""
    settings, blocks = printed("--help=markdown"), defaultdict(set)
    for heading in headings:
        rows = settings.split(f"\n## {heading}\n")[1].split("\n## ")[0]
        for key in re.findall(r"`(.+?)`", "".join(re.findall(r"^\| (`.*?) \|", rows, re.MULTILINE))):
            parts = key.split(".")
            for depth, part in enumerate(parts):
                blocks[tuple(parts[:depth])].add(part.removesuffix("[]"))
    return {path: keys for path, keys in blocks.items() if keys != {"NAME"}}


@pytest.mark.parametrize("source", FILES)
def test_the_described_keys_of_a_side_file_are_those_that_the_broker_knows(tmp_path, source):
    auth = {"auth": {"way": 1, "datasource": source, "conf-path": "side.yml"}}
    (tmp_path / "corqtt.yml").write_text(yaml.safe_dump(auth if source else {"bridge-way": 1, "bridge-path": "side.yml"}))
    for path, keys in documented_keys(FILES[source]).items():
        # the error for an unknown key lists the known ones; only an option makes a role a block of keys
        side = {"quite-unlike-any-key": 1} | ({"publish-rate": 1} if path == ("roles", "NAME") else {})
        for part in reversed(path):
            side = {part.removesuffix("[]"): [side] if part.endswith("[]") else side}
        (tmp_path / "side.yml").write_text(yaml.safe_dump(side))
        command = [binary(), "--conf=corqtt.yml", "--check"]
        run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE, check=False)
        known = re.search(r"known are ([\w, -]+)", run.stdout + run.stderr)
        assert known, run
        assert set(known[1].split(", ")) == keys, f"src/settings/src/side_keys.rs differs at {path}"
