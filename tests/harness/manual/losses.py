# SPDX-License-Identifier: Apache-2.0
"""The table of losses in docs/delivery-guarantees.md."""

import re

from harness.broker import ROOT

# in the cells that speak of milliseconds
SYNC_MS = 100
# a commit that is due takes its time, and so does reading what had been acknowledged
SLACK_MS = 150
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
    table = re.search(rf"^{re.escape(HEADING)}.*\n\|[-|]+\n(?:\|.*\n)+", text, re.MULTILINE).group()
    heading, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines())
    for store, sync, *losses in rows:
        for column, power, loss in zip(heading[2:], POWERS, losses, strict=True):
            yield store, SYNCS[sync], column, power, loss
