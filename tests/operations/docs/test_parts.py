# SPDX-License-Identifier: Apache-2.0
"""The tiers, the parts of the full one, and the gate, as docs/testing.md lists them."""

import itertools
import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
TRANSPORTS = ("tcp", "tls", "mtls", "ws", "wss", "unix", "proxy1", "proxy2")
STORES = ("memory", "doubles", "redb", "fjall")
# The stores and transports of each protocol suite. Each also runs with three numbers of shards, and on both drivers.
CHOICES = {
    "behaviour": (STORES, TRANSPORTS),
    "wire": (STORES, TRANSPORTS),
    "mqttjs": (STORES[:2], TRANSPORTS),
    "go": (STORES[:2], TRANSPORTS[:1]),
    "mosquitto": (STORES[:2], TRANSPORTS[:1]),
}


def run(*flags):
    return subprocess.run([ROOT / "scripts/test.sh", *flags], capture_output=True, text=True, check=False)


def jobs(*flags):
    return [line for line in run("--list", *flags).stdout.splitlines() if not line.startswith("set-up")]


def test_each_job_of_the_full_tier_is_in_one_part():
    parts = re.search(r"the parts are (.*)", run("--part=none").stderr)[1].split(", ")
    in_parts = [job for part in parts for job in jobs(f"--part={part}")]
    assert len(in_parts) > 100
    assert sorted(in_parts) == sorted(jobs("--full"))
    manual = (ROOT / "docs/testing.md").read_text()
    assert [part for part in parts if f"`{part}`" not in manual] == []


@pytest.mark.parametrize(("profile", "builds"), [("", ["build-release", "build-small-crates"]), ("ci", ["build-quick"])])
def test_the_quick_tier_builds_one_broker_and_installs_only_python_packages(profile, builds, monkeypatch):
    monkeypatch.setenv("QUICK_PROFILE", profile)
    set_up = [line.split()[-1] for line in run("--list").stdout.splitlines() if line.startswith("set-up")]
    assert sorted(set_up) == [*builds, "python-packages-quick"]


def test_the_rest_has_each_job_of_ci_that_is_not_quick_as_a_whole():
    assert set(jobs("--rest")) < set(jobs("--ci"))
    left_out = set(jobs("--ci")) - set(jobs("--rest")) - set(jobs("--quick"))
    assert [job.split()[-1] for job in left_out] == ["wire-1-epoll-redb"]


def test_the_quick_tier_and_cis_begin_with_the_cheap_checks():
    for tier, checks in (("--quick", ["rustfmt", "lint-python"]), ("--ci", ["tidy", "rustfmt", "lint-python"])):
        first = [line.split()[-1] for line in run("--list", tier).stdout.splitlines()[: len(checks)]]
        assert first == checks


def test_each_pair_of_choices_occurs_in_the_protocol_suites():
    wanted, found = set(), set()
    for suite, (stores, transports) in CHOICES.items():
        for choices in itertools.product([suite], "124", ("epoll", "glommio"), stores, transports):
            wanted.update(map(frozenset, itertools.combinations(choices, 2)))
    for line in jobs("--full", *CHOICES):
        suite, _, name = line.split()
        choices = {suite, *name.split("-")[1:]}
        # a job's name leaves out the defaults
        choices |= {each[0] for each in (STORES, (*TRANSPORTS, "quic")) if choices.isdisjoint(each)}
        found.update(map(frozenset, itertools.combinations(choices, 2)))
    assert sorted(map(sorted, wanted - found)) == []


def test_the_gate_makes_one_build_of_this_tree_and_the_manual_lists_its_stages():
    lines = [line.split() for line in run("--list", "--gate").stdout.splitlines()]
    assert sorted(name for *_, name in lines if name.startswith("build")) == ["build-older", "build-packages", "build-previous"]
    section = (ROOT / "docs/testing.md").read_text().split("## The release gate")[1].split("\n## ")[0]
    assert [stage for stage, *_ in lines if stage != "set-up" and f"`{stage}`" not in section] == []
