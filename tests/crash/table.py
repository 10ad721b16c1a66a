# SPDX-License-Identifier: Apache-2.0
"""Runs each cell of the table of losses in docs/delivery-guarantees.md, and says whether it is as the table says;
`scripts/crash.sh --table` runs it.

The words of a cell are judged by what a few kills lost: how long before its crash the oldest message was acknowledged that
is not there any more.
"""

import re

from crash.crash import BROKEN, crash
from harness.broker import ROOT

ROUNDS = 6
# in the cells that speak of milliseconds
SYNC_MS = 100
# a commit that is due takes its time, and so does reading what had been acknowledged
SLACK_MS = 150
# how long nothing more may come where something is missing
DRAIN_SECONDS = 3
HEADING = "| store | `storage-sync` | "
SYNCS = {"`always` (default)": "always", "milliseconds": str(SYNC_MS), "`never`": "never", "any": "always"}
# the columns: what `--power` simulates
POWERS = (None, "cut", "lies")


def lost_within(milliseconds):
    return lambda result: result.lost_ms <= milliseconds + SLACK_MS


# what the table may say, and whether a result is like that; None: it is not this broker's to say
LOSSES = {
    "nothing": lambda result: result.is_clean(),
    "the last interval": lost_within(SYNC_MS),
    "the last second": lost_within(1000),
    "what the kernel had not written": lambda result: result.lost > 0,
    "everything": lambda result: result.lost > 0 and result.sessions > 0,
    "anything": lambda result: not result.is_clean(),
    "what Redis loses": None,
}


def cells():
    """(store, storage-sync, column's heading, what `--power` simulates, what is lost)"""
    text = (ROOT / "docs/delivery-guarantees.md").read_text()
    table = re.search(rf"^{re.escape(HEADING)}.*\n\|[-|]+\n(?:\|.*\n)+", text, re.M).group()
    heading, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines())
    for store, sync, *losses in rows:
        for column, power, loss in zip(heading[2:], POWERS, losses, strict=True):
            yield store, SYNCS[sync], column, power, loss


def judge(store, sync, power, loss, seed):
    """Whether it is so, and what was lost."""
    settings = {} if loss == "nothing" else {"drain_seconds": DRAIN_SECONDS}
    try:
        result = crash(store, ROUNDS, seed, power=power, sync=sync, **settings)
    except AssertionError as wrong:
        if not any(words in str(wrong) for words in ("cannot be opened", "has lost its beginning")):
            raise
        return loss == "anything", "the store could not be opened"
    lost = ", ".join(f"{name} {getattr(result, name)}" for name in BROKEN if name in result.broken()) or "lost 0"
    if result.lost:
        lost += f"; acknowledged up to {result.lost_ms} ms before the crash"
    return LOSSES[loss](result), lost


def check_table(seed):
    """True if all of it is so."""
    holds = True
    for store, sync, column, power, loss in cells():
        if LOSSES[loss] is None:
            verdict, lost = "not run", "-"
        else:
            is_so, lost = judge(store, sync, power, loss, seed)
            verdict = "so it is" if is_so else "NOT SO"
            holds &= is_so
        print(f"{store}, storage-sync={sync}, {column}: {loss}: {verdict} ({lost})", flush=True)
    return holds
