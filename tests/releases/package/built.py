# SPDX-License-Identifier: Apache-2.0
"""What scripts/package.sh wrote to CORQTT_TEST_PACKAGES."""

import os
import subprocess
from pathlib import Path

from harness.broker import TARGET

PACKAGES = Path(os.environ.get("CORQTT_TEST_PACKAGES") or TARGET / "packages")


def output(*words, **settings):
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True, **settings).stdout


def package(suffix):
    (name,) = (name for name in (PACKAGES / "SHA256SUMS").read_text().split() if name.endswith(suffix))
    return PACKAGES / name
