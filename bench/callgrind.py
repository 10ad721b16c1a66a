# SPDX-License-Identifier: Apache-2.0
"""Counts the instructions of a broker with callgrind. Needs valgrind and strace."""

import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

# From Linux 6.4 on, rustix finds the vDSO through prctl(PR_GET_AUXV), and valgrind has unmapped it there. If prctl fails,
# rustix reads /proc/self/auxv, which valgrind corrects.
WITHOUT_PRCTL = ["strace", "-D", "-f", "--seccomp-bpf", "-o", os.devnull, "--trace=prctl", "--inject=prctl:error=EINVAL"]
# The words that run a broker under callgrind, in the process that was started.
CALLGRIND = [*WITHOUT_PRCTL, "valgrind", "-q", "--tool=callgrind"]


def counting(output: Path) -> list[str]:
    """The words that run a broker for `instructions_during`."""
    return [*CALLGRIND, f"--callgrind-out-file={output}"]


def instructions_during(load: Callable[[], object], pid: int, output: Path) -> int:
    """The instructions of all threads while `load` runs. Call it once per broker: it leaves the profile in `output`.1."""
    subprocess.run(["vgdb", f"--pid={pid}", "zero"], check=True, capture_output=True)
    load()
    subprocess.run(["vgdb", f"--pid={pid}", "dump"], check=True, capture_output=True)
    summary = re.search(r"^summary: (\d+)", Path(f"{output}.1").read_text(), re.MULTILINE)
    if not summary:
        raise RuntimeError(f"callgrind wrote no summary to {output}.1")
    return int(summary[1])
