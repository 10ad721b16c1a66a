# SPDX-License-Identifier: Apache-2.0
"""Fails if clippy or the compiler has warned of anything in the test build.

`cargo clippy` shares nothing with a build, so it would check every dependency and every crate once more. With CLIPPY_IN_BUILD set,
rustc.sh has clippy compile the test targets instead. Cargo repeats their warnings whenever it is asked to build them again.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from tools import CARGO_FLAGS, CLIPPY


def is_linted(artifact: dict[str, Any]) -> bool:
    """Clippy lists its variable among the inputs of what it compiles."""
    return "env-dep:CLIPPY_ARGS" in Path(artifact["executable"]).with_suffix(".d").read_text()


def main() -> int:
    command = ["cargo", "build", *CARGO_FLAGS, "--all-targets", "--message-format=json"]
    build = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    lines = [json.loads(line) for line in build.stdout.splitlines()]
    warnings = {line["message"]["rendered"] for line in lines if line["reason"] == "compiler-message"}
    if warnings or build.returncode:
        print(*sorted(warnings), sep="\n")
        return 1
    tests = [line for line in lines if line["reason"] == "compiler-artifact" and line["profile"]["test"]]
    if tests and all(map(is_linted, tests)):
        print(f"clippy has compiled {len(tests)} test targets without a warning")
        return 0
    print("Some targets were built without clippy, so cargo clippy checks them all.", flush=True)
    return subprocess.call(CLIPPY, env={**os.environ, "RUSTC_WRAPPER": ""})


if __name__ == "__main__":
    sys.exit(main())
