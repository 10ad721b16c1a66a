# SPDX-License-Identifier: Apache-2.0
"""Prints rustdoc's JSON of a release without the items that are re-exported from another crate now.

    reexports.py RELEASED.json CURRENT.json

cargo-semver-checks would take those items for removed. tests/reexports.rs checks them, and has to name each.
"""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

TEST = Path(__file__).resolve().parents[2] / "tests/reexports.rs"

Crate = dict[str, Any]
ItemPath = tuple[str, ...]


def public_items(crate: Crate, module: int, path: ItemPath = ()) -> Iterator[tuple[ItemPath, list[int], int, bool]]:
    """Each item's path, the list of its module's items, its id in that list, and whether another crate defines it."""
    index = crate["index"]
    siblings = index[str(module)]["inner"]["module"]["items"]
    for listed in list(siblings):
        item = index[str(listed)]
        if item["visibility"] != "public":
            continue
        use = item["inner"].get("use")
        name, target = (use["name"], index.get(str(use["id"]))) if use else (item["name"], item)
        if target and "module" in target["inner"]:
            yield from public_items(crate, target["id"], (*path, name))
        else:
            yield (*path, name), siblings, listed, target is None or target["crate_id"] != 0


def main() -> None:
    released, current = (json.loads(Path(name).read_text()) for name in sys.argv[1:])
    reexported = {path for path, _, _, is_foreign in public_items(current, current["root"]) if is_foreign}
    named = set(re.findall(r"\w+", TEST.read_text()))
    for path, siblings, listed, _ in public_items(released, released["root"]):
        if path in reexported:
            if path[-1] not in named:
                sys.exit(f"corqtt::{'::'.join(path)} is released and re-exported; add it to tests/reexports.rs")
            siblings.remove(listed)
    json.dump(released, sys.stdout)


if __name__ == "__main__":
    main()
