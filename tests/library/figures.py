# SPDX-License-Identifier: Apache-2.0
"""The CPU time of a fresh build of a program with the small form, against that of the whole broker."""

import argparse
import shutil
import tempfile
from pathlib import Path

from harness.broker import ROOT, TARGET
from library import outside


def main():
    argparse.ArgumentParser(prog="scripts/measure.sh library", description=__doc__).parse_args()
    small, whole = TARGET / "test-small-form", TARGET / "test-whole-broker"
    for target in (small, whole):
        shutil.rmtree(target, ignore_errors=True)
    with tempfile.TemporaryDirectory() as folder:
        of_small = outside.build(Path(folder), small)
    print(f"the small form: {of_small:.0f} s", flush=True)
    of_whole = outside.cargo(ROOT, whole, "--locked", "--package=corqtt")
    print(f"the whole broker: {of_whole:.0f} s; the ratio is {of_small / of_whole:.2f} (goal: 0.5)")


if __name__ == "__main__":
    main()
