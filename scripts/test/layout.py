# SPDX-License-Identifier: Apache-2.0
"""Fails if a file in tests/ imports from a suite other than its own, or if tests/README.md does not name a suite."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from paths import ROOT, SUITES

IMPORT = re.compile(r"^[ \t]*(?:from|import) ([\w.]+)", re.MULTILINE)
GROUPS = {folder.parent.name for folder in SUITES.values()}


def foreign_imports(file: Path) -> Iterator[str]:
    own = file.relative_to(ROOT / "tests").parts[:2]
    for module in IMPORT.findall(file.read_text()):
        parts = tuple(module.split("."))
        if module.startswith("..") or (parts[0] in GROUPS and parts[:2] != own):
            yield f"{file.relative_to(ROOT)} imports {module}; move what it needs to tests/harness"


def main() -> None:
    faults = [fault for file in sorted(ROOT.glob("tests/**/*.py")) for fault in foreign_imports(file)]
    readme = (ROOT / "tests/README.md").read_text()
    faults += [f"tests/README.md does not name the suite `{name}`" for name in SUITES if f"`{name}`" not in readme]
    if faults:
        sys.exit("\n".join(faults))
    print(f"{len(SUITES)} suites import only from the harness and from themselves")


if __name__ == "__main__":
    main()
