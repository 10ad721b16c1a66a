# SPDX-License-Identifier: Apache-2.0
"""A disk whose syncs take longer, for a broker that preloads `slow_disk.c`."""

import subprocess
from pathlib import Path


def preload(name: str, directory: Path) -> dict[str, str]:
    """Builds the library `NAME.c` of this folder in `directory`, and returns the environment that preloads it."""
    library, source = directory.resolve() / f"{name}.so", Path(__file__).with_name(f"{name}.c")
    subprocess.run(["cc", "-std=gnu23", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, source], check=True)
    return {"LD_PRELOAD": str(library)}


def slow_disk(directory: Path, milliseconds: float = 0, stall_file: Path | None = None) -> dict[str, str]:
    """The environment of such a broker. The library is built in `directory`. Syncs wait while `stall_file` exists."""
    stall = {"SYNC_STALL_FILE": str(stall_file)} if stall_file else {}
    return {**preload("slow_disk", directory), "SYNC_DELAY_US": str(round(1000 * milliseconds)), **stall}
