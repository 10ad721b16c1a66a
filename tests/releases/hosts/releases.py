# SPDX-License-Identifier: Apache-2.0
"""A release as the operator has it: a clone of the repository, and what is built from it around a given binary."""

import shutil
import subprocess
from pathlib import Path

from harness.broker import ROOT


def output(*words, **settings):
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True, **settings).stdout


class Release:
    def __init__(self, tree, binary):
        self.tree, self.binary = tree, Path(binary)
        self.version = output(binary, "--version").split()[1]
        self.image = f"corqtt:{self.version}"
        # In a box. It has only configs/, because nothing is compiled there.
        self.clone = f"/srv/corqtt-{self.version}"

    @classmethod
    def latest(cls, folder, binary):
        """The commit in scripts/latest-release, checked out in `folder`."""
        output("git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, folder)
        output("git", "checkout", "--quiet", "--detach", (ROOT / "scripts/latest-release").read_text().strip(), cwd=folder)
        return cls(folder, binary)

    def build_package(self, folder):
        """Returns the .deb that scripts/package.sh makes of the binary."""
        output(self.tree / "scripts/package.sh", f"--binary={self.binary}", f"--output={folder}")
        (package,) = folder.glob("*.deb")
        return package

    def copy_to(self, box):
        shutil.copytree(self.tree / "configs", box.path(self.clone) / "configs", dirs_exist_ok=True)
