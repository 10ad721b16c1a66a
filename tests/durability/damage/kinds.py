# SPDX-License-Identifier: Apache-2.0
"""The kinds of files in a node's directory, and the cases of the matrix."""

import random
import re
import shutil

import pytest

from harness.faults.damage import HARMS, harm

FJALL = {
    "journal": r"fjall/\d+\.jnl",
    "journal-mark": "fjall/SYNCED",
    "version": "fjall/version",
    "engine-lock": "fjall/lock",
    "catalogue": r"fjall/keyspaces/0/tables/\d+",
    "current": r"fjall/keyspaces/\d+/current",
    "manifest": r"fjall/keyspaces/\d+/v\d+",
    "table": r"fjall/keyspaces/[1-9]\d*/tables/\d+",
    "blob": r"fjall/keyspaces/\d+/blobs/\d+",
}
ENGINES = {"fjall": FJALL, "redb": {"file": r"corqtt\.redb"}}
BESIDE = {
    "lock": "LOCK",
    "reserve": "RESERVE",
    "creator": r"created-by-0\.8",
    "findings": r"damage\.json",
    "logins": r"dashboard/state\.json",
    "users": r"dashboard/(users\.json|initial.*)",
}
RAFT = {
    "log": r"log\.redb",
    "journal": r"log\.journal",
    "journal-mark": "SYNCED",
    "node": "node",
    "node-copy": r"node\.json",
    "members": "members",
    "snapshot": "snapshot",
}
LOG = {"segment": "log/[0-9a-f]{16}", "log-mark": "log/SYNCED"}
# The node that is damaged.
NAME = "node2"


def below(folder, kinds, prefix=""):
    return {prefix + kind: f"{folder}/{pattern}" for kind, pattern in kinds.items()}


def of_broker(store):
    return below("store", ENGINES[store] | BESIDE | {"ledger": r"events/ledger\.redb"})


def of_node(store):
    copy = below("store/replicas/.*-node[13]", ENGINES[store] | LOG | {"lock": "LOCK"}, "copy-")
    return below("store", ENGINES[store] | BESIDE) | below(f"store/replicas/.*-{NAME}", LOG) | copy | below("raft", RAFT, "raft-")


def cases(kinds_of, quick):
    """(store, kind, how, state) for each combination; CI's tier runs those whose ids are in `quick`."""
    for store in ENGINES:
        for kind in kinds_of(store):
            # these have no data
            is_empty = kind.endswith(("engine-lock", "creator"))
            harms = ("delete",) if is_empty else ("truncate", "delete") if kind == "reserve" else HARMS
            for case in ((store, kind, how, state) for how in harms for state in ("stopped", "running")):
                yield pytest.param(*case, marks=[] if "-".join(case) in quick else [pytest.mark.full])


def files_of(directory, pattern=".*"):
    files = (path for path in directory.rglob("*") if path.is_file())
    return sorted(path for path in files if re.fullmatch(pattern, str(path.relative_to(directory))))


def assert_all_known(directory, kinds):
    assert set(files_of(directory)) == set(files_of(directory, "|".join(kinds.values()))), "a kind of file is not in the matrix"


def damage(directory, pattern, how, seed):
    draw = random.Random(seed)
    print(harm(draw.choice(files_of(directory, pattern)), how, draw))


def reset(directory, template):
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(template, directory, ignore=shutil.ignore_patterns("RESERVE"))
