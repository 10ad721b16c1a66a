# SPDX-License-Identifier: Apache-2.0
"""Runs each cell of the table of losses in docs/delivery-guarantees.md, and says whether it is as the table says;
`scripts/crash.sh --table` runs it.

The words of a cell are judged by what a few kills lost: how long before its crash the oldest message was acknowledged that
is not there any more.
"""


from durability.crash.crash import BROKEN, crash
from harness.manual.losses import LOSSES, cells

ROUNDS = 6
# how long nothing more may come where something is missing
DRAIN_SECONDS = 3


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
