# SPDX-License-Identifier: Apache-2.0
"""Waits for a fact that nothing announces."""

from . import Deadline


def await_fact(fact, what, seconds=None):
    deadline = Deadline(what, seconds)
    while not (found := fact()):
        deadline.pause()
    return found


def until(read, holds, what, seconds=None):
    """The first value of `read()` of which `holds` is true."""
    deadline = Deadline(what, seconds)
    while not holds(value := read()):
        deadline.what = f"{what}, instead of {str(value)[:1000]}"
        deadline.pause()
    return value
