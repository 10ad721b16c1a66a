# SPDX-License-Identifier: Apache-2.0
"""What the gate's summary counts as passed, in a scratch repository with the test script and a stand-in for the binary."""

import shutil
import subprocess
import sys

import pytest

from harness.broker import ROOT

# Its arguments: a command that runs meanwhile, and Python that gives each job's verdict, or None if the job did not end.
RUN = """
import os, sys
from gate import GATE
from gate_record import GateRecord
record = GateRecord()
os.system(sys.argv[1])
record.add({job.name: eval(sys.argv[2]) for stage, jobs in GATE.items() for job in jobs})
print(record.summary())
"""


class Repository:
    def __init__(self, folder):
        self.folder = folder
        shutil.copytree(ROOT / "scripts", folder / "scripts")
        shutil.copy(ROOT / ".gitignore", folder)
        (folder / "tests").symlink_to(ROOT / "tests")
        self.git("init")
        self.build(self.commit())

    def git(self, *words):
        settings = ("-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
        return subprocess.run(["git", *settings, *words], cwd=self.folder, capture_output=True, text=True, check=True).stdout

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--message=next")
        self.head = self.git("rev-parse", "--short=12", "HEAD").strip()
        return self.head

    def build(self, commit):
        (binary := self.folder / "target/dist/corqtt").parent.mkdir(parents=True, exist_ok=True)
        binary.write_text(f"#!/bin/sh\necho 'corqtt 1.0.0 ({commit})'\n")
        binary.chmod(0o755)

    def run(self, verdict="True", meanwhile="true"):
        env = {"PATH": "/usr/local/bin:/usr/bin:/bin", "PYTHONPATH": "scripts/test"}
        return subprocess.check_output([sys.executable, "-B", "-c", RUN, meanwhile, verdict], cwd=self.folder, env=env, text=True)


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path)


def test_stages_of_several_runs_add_up_and_a_failure_takes_a_pass_back(repository):
    head = repository.head
    assert repository.run("None if 'slow-start' in job.name else True").endswith("--gate cluster\n")
    assert repository.run("stage == 'cluster' or None").endswith(f"{head} has passed the gate.\n")
    summary = repository.run("False if stage == 'wire' else None")
    assert f"{head}; then FAILED on {head}\n" in summary and summary.endswith("--gate wire\n")
    assert repository.run("stage == 'wire' or None").endswith("has passed the gate.\n")


def test_a_new_commit_needs_each_stage_again_with_its_own_binary(repository):
    repository.run()
    old, new = repository.head, repository.commit()
    assert "--gate behaviour" in repository.run("None")
    summary = repository.run()
    assert f"{new} with the binary of {old}\n" in summary and "--gate behaviour" in summary


@pytest.mark.parametrize("is_edited_before", [True, False], ids=["before", "meanwhile"])
def test_a_run_with_uncommitted_changes_does_not_count_once_they_are_gone(repository, is_edited_before):
    if is_edited_before:
        (repository.folder / "edit").touch()
    assert "does not count" in repository.run(meanwhile="touch edit")
    (repository.folder / "edit").unlink()
    summary = repository.run("None")
    assert f"{repository.head}-dirty" in summary and "--gate behaviour" in summary
