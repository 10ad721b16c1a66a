# SPDX-License-Identifier: Apache-2.0
"""A measured value with its limit."""

import operator
from collections.abc import Iterator
from typing import NamedTuple

RELATIONS = {"=": operator.eq, "<": operator.lt, ">": operator.gt}


class Figure(NamedTuple):
    what: str
    value: float
    relation: str | None = None
    limit: float = 0

    @property
    def holds(self) -> bool:
        return self.relation is None or RELATIONS[self.relation](self.value, self.limit)

    def __str__(self) -> str:
        wanted = f"  ({self.relation} {self.limit:,.5g}{'' if self.holds else ': NO'})" if self.relation else ""
        return f"{self.what}: {self.value:,.{0 if self.value == int(self.value) else 2}f}{wanted}"


Figures = Iterator[Figure]
