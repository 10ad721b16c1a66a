#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Prints the licence notices of the crates in the broker's binary, for the packages and the image: notices.py [TARGET]."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
NOTICE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
MIT_TERMS = re.compile(r"Permission is hereby granted, free of charge, to any.*?DEALINGS\s+IN\s+THE\s+SOFTWARE\.", re.DOTALL)
NOT_COMPILED = {"tests", "examples", "benches", "programs", "contrib"}
MPL = Path("/usr/share/common-licenses/MPL-2.0")
RULE = "=" * 100
HEAD = """\
corqtt contains the Rust standard library (Apache-2.0 OR MIT, The Rust Project Developers) and the crates below, unchanged.
The source of each crate is at its address, and `cargo vendor` in a checkout of corqtt fetches the exact versions.
That includes the crates under the Mozilla Public License 2.0, whose source is available to you under that licence.
"""

Crate = dict[str, Any]


def cargo(*arguments: str) -> str:
    return subprocess.run(["cargo", *arguments, "--locked"], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def linked_crates() -> list[Crate]:
    """Without our own, and without those that only run in the build."""
    target = sys.argv[1] if sys.argv[1:] else "host-tuple"
    tree = cargo(
        "tree",
        "--package=corqtt",
        *(f"--target={name}" for name in sys.argv[1:2]),
        "--edges=normal,no-proc-macro",
        "--prefix=none",
        "--format={p}",
    )
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    crates = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={target}"))["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], f"v{crate['version']}") in linked]


def texts(crate: Crate) -> list[str]:
    """The crate's licence files, with those of C code that it bundles."""
    folder = Path(crate["manifest_path"]).parent
    files = [path for path in sorted(folder.rglob("*")) if NOTICE.match(path.name) and path.is_file() and path.suffix != ".rs"]
    files = [path for path in files if NOT_COMPILED.isdisjoint(path.relative_to(folder).parts)]
    found = [path.read_text(errors="replace").strip() for path in files]
    licence = crate["license"] or ""
    if "MPL-2.0" in licence and not any("Mozilla Public License" in text for text in found):
        found.append(MPL.read_text().strip())
    if not found and "Apache-2.0" in licence:
        found.append((ROOT / "LICENSE").read_text().strip())
    return found


def main() -> int:
    print(HEAD)
    users: dict[str, list[str]] = {}
    crates = [(crate, texts(crate)) for crate in linked_crates()]
    # For a crate that names the MIT licence without shipping its terms.
    mit = next(match[0] for _, found in crates for text in found if (match := MIT_TERMS.search(text)))
    for crate, found in crates:
        name = f"{crate['name']} {crate['version']}"
        print(f"{name}: {crate['license']}; {crate['repository'] or crate['homepage'] or 'no address'}")
        if not found:
            authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
            terms = mit if "MIT" in (crate["license"] or "") else f"Licensed under {crate['license']}."
            found.append(f"Copyright {authors}\n\n{terms}")
        for text in dict.fromkeys(found):
            users.setdefault(text, []).append(name)
    for text, names in users.items():
        print(f"\n{RULE}\n{', '.join(names)}\n{RULE}\n\n{text}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
