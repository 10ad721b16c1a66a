# SPDX-License-Identifier: Apache-2.0
"""Crates outside the checkout that depend on its last commit, by a git URL."""

import shutil
import subprocess

from harness.broker import ROOT

PROGRAMS = ROOT / "tests/releases/library/programs"
# The small form takes the source of a program of 0.4.0 as it is, under the name corqtt.
SMALL_FORM = {"corqtt": 'package = "corqtt-embedded"'}


def write(folder, program, dependencies, profile):
    """Writes the crate `outside` with one of PROGRAMS. `dependencies` has further keys for each name."""
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    lines = ["[workspace]", "[package]", 'name = "outside"', 'version = "0.1.0"', 'edition = "2024"', "[dependencies]"]
    lines += [f'{name} = {{ git = "{ROOT.as_uri()}", rev = "{commit}", {keys} }}' for name, keys in dependencies.items()]
    (folder / "Cargo.toml").write_text("\n".join([*lines, profile]))
    (folder / "src").mkdir()
    shutil.copyfile(PROGRAMS / program, folder / "src/main.rs")
    shutil.copy(ROOT / "Cargo.lock", folder)
