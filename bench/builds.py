# SPDX-License-Identifier: Apache-2.0
"""The CPU time of fresh release builds: the whole broker, and a program with the small form."""

import argparse
import os
import subprocess
import tempfile
from pathlib import Path

from harness.broker import ROOT, TARGET
from releases.library import outside


def cpu_seconds(folder: Path, *arguments: str) -> float:
    """Builds the crate in `folder` into an empty target folder."""
    with tempfile.TemporaryDirectory(dir=TARGET) as target:
        before = os.times()
        subprocess.run(["cargo", "build", "--quiet", "--release", f"--target-dir={target}", *arguments], cwd=folder, check=True)
        after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


def of_small_form() -> float:
    """With the workspace's release profile."""
    manifest = (ROOT / "Cargo.toml").read_text()
    profile = manifest[manifest.index("[profile.release]") : manifest.index("[profile.dist]")]
    with tempfile.TemporaryDirectory() as folder:
        outside.write(Path(folder), "of_0_4_0.rs", outside.SMALL_FORM, profile)
        return cpu_seconds(Path(folder))


def main() -> None:
    builds = {"whole": lambda: cpu_seconds(ROOT, "--locked"), "small": of_small_form}
    parser = argparse.ArgumentParser(prog="scripts/measure.sh builds", description=__doc__)
    parser.add_argument("--only", choices=builds, help="make only this build")
    only = parser.parse_args().only
    for name in [only] if only else builds:
        print(f"{name}: {builds[name]():.0f} s of CPU", flush=True)


if __name__ == "__main__":
    main()
