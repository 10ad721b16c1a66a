# SPDX-License-Identifier: Apache-2.0
"""`scripts/measure.sh` lists its runs, and each run explains itself without a build."""

import os
import re
import subprocess

import pytest

from harness import DEADLINE
from harness.broker import ROOT


def run(script, *words, env=None):
    command = [ROOT / "scripts" / script, *words]
    return subprocess.run(command, check=False, env=env, capture_output=True, text=True, timeout=DEADLINE)


def listed(usage):
    return re.findall(r"^  (\S+(?: \S+)?)  ", usage, re.MULTILINE)


RUNS = listed(run("measure.sh").stdout)
LINKS = {"backlog": "backlog.sh", "cluster": "cluster.sh", "crash": "crash.sh", "one-core": "bench.sh", "soak": "soak.sh"}


@pytest.fixture
def unbuilt(tmp_path):
    """An environment that names no binary, and in which cargo fails."""
    (tmp_path / "cargo").symlink_to("/bin/false")
    env = {name: value for name, value in os.environ.items() if name not in ("CORQTT_BIN", "CORQTT_BENCH")}
    return env | {"PATH": f"{tmp_path}:{env['PATH']}"}


@pytest.mark.parametrize("name", RUNS)
def test_a_run_answers_help_without_a_build(name, unbuilt):
    first, *rest = name.split()
    # a run that has a link is called through it
    command = [LINKS[first], *rest] if first in LINKS else ["measure.sh", name]
    result = run(*command, "--help", env=unbuilt)
    assert result.returncode == 0, result.stderr
    shown = LINKS[name] if name in ("crash", "soak") else f"measure.sh {name}"
    assert result.stdout.startswith(f"usage: scripts/{shown} ")


def test_no_test_imports_a_benchmark():
    """pytest would not find one, but the long tests run with bench/ on their path."""
    names = "|".join(path.stem for path in (ROOT / "bench").iterdir() if path.suffix == ".py" or (path / "__init__.py").exists())
    imports = re.compile(rf"^\s*(from|import) ({names})\b", re.MULTILINE)
    assert [path for path in (ROOT / "tests").rglob("*.py") if imports.search(path.read_text())] == []


def test_an_unknown_name_gets_the_list(unbuilt):
    result = run("measure.sh", "unknown", env=unbuilt)
    assert (result.returncode, listed(result.stderr)) == (2, RUNS)
    assert {"backlog", "cluster keeping", "crash"} <= set(RUNS)


@pytest.mark.parametrize("words", [[], ["unknown"]])
def test_an_unknown_cluster_run_gets_the_list_of_cluster_runs(words, unbuilt):
    result = run("cluster.sh", *words, env=unbuilt)
    assert (result.returncode, listed(result.stderr)) == (2, [name for name in RUNS if name.startswith("cluster ")])
