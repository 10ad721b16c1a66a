# SPDX-License-Identifier: Apache-2.0
"""The results as a Markdown table, printed row by row."""

import collections


class Table:
    def __init__(self) -> None:
        self._scenario = ""
        self._verdicts: collections.Counter[str] = collections.Counter()
        print("\n| Scenario | What | Figure | Goal | Verdict |\n|---|---|---|---|---|", flush=True)

    def begin(self, scenario: str) -> None:
        self._scenario = scenario

    def note(self, what: str, figure: str) -> None:
        """A figure without a goal."""
        self._row(what, figure, "", "")

    def goal(self, what: str, figure: str, goal: str, is_met: bool) -> None:
        """A figure that depends on the machine. A miss does not fail the run."""
        self._row(what, figure, goal, "met" if is_met else "MISSED")

    def check(self, what: str, figure: str, goal: str, holds: bool) -> None:
        """A guarantee, which fails the run unless it holds."""
        self._row(what, figure, goal, "met" if holds else "FAILED")

    def has_failed(self) -> bool:
        return self._verdicts["FAILED"] > 0

    def summary(self) -> str:
        return f"{self._verdicts['met']} met, {self._verdicts['MISSED']} missed, {self._verdicts['FAILED']} failed"

    def _row(self, what: str, figure: str, goal: str, verdict: str) -> None:
        self._verdicts[verdict] += 1
        print(f"| {self._scenario} | {what} | {figure} | {goal} | {verdict} |", flush=True)
