# SPDX-License-Identifier: Apache-2.0
"""What a machine may lack. Each function returns the reason to skip a job that needs it, or None."""

import ctypes
import functools
import os
import resource
import subprocess

from paths import ROOT
from tools import has_program

UNSHARE_MOUNTS = ("unshare", "--map-root-user", "--mount")
# The same on every architecture.
SYS_IO_URING_SETUP = 425
IO_URING_PARAMS_BYTES = 120
# What the rings of the tests' four shards lock.
LOCKED_BYTES_MIN = 1280 << 10


def without_root() -> str | None:
    return None if os.geteuid() == 0 else "needs root"


def without_git() -> str | None:
    return None if has_program("git") and (ROOT / ".git").exists() else "needs a git checkout"


def without_rustfmt() -> str | None:
    # rustup has a program of that name even without the component.
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    is_installed = has_program("rustfmt") and not subprocess.call(["rustfmt", "--version"], **quiet)
    return None if is_installed else "rustfmt is not installed"


def without_mounts() -> str | None:
    may_mount = has_program("unshare") and not subprocess.call([*UNSHARE_MOUNTS, "true"], stderr=subprocess.DEVNULL)
    return None if may_mount else "mounting a file system needs root or user namespaces"


@functools.cache
def without_io_uring() -> str | None:
    ring = ctypes.CDLL(None).syscall(SYS_IO_URING_SETUP, 1, ctypes.create_string_buffer(IO_URING_PARAMS_BYTES))
    if ring < 0:
        return "needs io_uring"
    os.close(ring)
    limit, _ = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    return "io_uring needs a higher ulimit -l" if 0 <= limit < LOCKED_BYTES_MIN and without_root() else None
