# SPDX-License-Identifier: Apache-2.0
"""Fails if the quick tier or the rest of CI's gives a crate other features than the whole workspace does.

Cargo would build that crate a second time without a word, and with it all that depend on it.
"""

import subprocess
import sys

from tools import CARGO_FLAGS, QUICK_CARGO_FLAGS, REST_CARGO_FLAGS


def crates(flags: list[str]) -> set[str]:
    """Each crate of a build with these flags, with its features."""
    at = flags.index("--profile")
    tree = ["cargo", "tree", *flags[:at], *flags[at + 2 :], "--edges=normal,build,dev", "--prefix=none", "--format={p} {f}"]
    return {line.removesuffix(" (*)") for line in subprocess.check_output(tree, text=True).splitlines()}


def main() -> None:
    if others := (crates(QUICK_CARGO_FLAGS) | crates(REST_CARGO_FLAGS)) - crates(CARGO_FLAGS):
        sys.exit("\n".join(["Add features to the flags in tools.py, so that these crates are built once:", *sorted(others)]))


if __name__ == "__main__":
    main()
