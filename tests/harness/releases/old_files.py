# SPDX-License-Identifier: Apache-2.0
"""The files in which releases before 0.7.0 kept buffers, waiting events and dead letters."""

from pathlib import Path

from harness.waiting import until

OLD_FILES = ("bridge.redb", "webhook.redb", "waiting.redb", "dead-letters.redb")


def old_files(folder: Path) -> list[Path]:
    return sorted(path for name in OLD_FILES for path in folder.rglob(name))


def await_no_old_files(folder: Path) -> None:
    until(lambda: old_files(folder), [].__eq__, "the old files are gone")
