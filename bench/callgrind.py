# SPDX-License-Identifier: Apache-2.0
"""Counts the instructions of a broker with callgrind. Needs valgrind and strace."""

import os
import re
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path

# From Linux 6.4 on, rustix finds the vDSO through prctl(PR_GET_AUXV), and valgrind has unmapped it there. If prctl fails,
# rustix reads /proc/self/auxv, which valgrind corrects.
WITHOUT_PRCTL = ["strace", "-D", "-f", "--seccomp-bpf", "-o", os.devnull, "--trace=prctl", "--inject=prctl:error=EINVAL"]
# The words that run a broker under callgrind, in the process that was started.
CALLGRIND = [*WITHOUT_PRCTL, "valgrind", "-q", "--tool=callgrind"]


def counting(output: Path) -> list[str]:
    """The words that run a broker for `instructions_during`."""
    return [*CALLGRIND, f"--callgrind-out-file={output}"]


def add_dashboard_user(program: str, file: Path) -> None:
    """A broker that has a user hashes no first password, which takes long under callgrind and could enter the count."""
    subprocess.run([program, "dashboard", "passwd", file, "admin"], input=b"not-a-secret\n", check=True, capture_output=True)


def instructions_during(load: Callable[[], object], pid: int, output: Path) -> int:
    """The instructions of all threads while `load` runs. Call it once per broker: it leaves the profile in `output`.1."""
    return instructions_of_all(load, {pid: output})


def instructions_of_all(load: Callable[[], object], outputs: Mapping[int, Path], call: int = 1) -> int:
    """As `instructions_during`, summed over the brokers with these process ids. `call` numbers the calls for them, from 1."""
    for pid in outputs:
        subprocess.run(["vgdb", f"--pid={pid}", "zero"], check=True, capture_output=True)
    load()
    for pid in outputs:
        subprocess.run(["vgdb", f"--pid={pid}", "dump"], check=True, capture_output=True)
    return sum(summary_of(Path(f"{output}.{call}")) for output in outputs.values())


def summary_of(profile: Path) -> int:
    summary = re.search(r"^summary: (\d+)", profile.read_text(), re.MULTILINE)
    if not summary:
        raise RuntimeError(f"callgrind wrote no summary to {profile}")
    return int(summary[1])
