# SPDX-License-Identifier: Apache-2.0
"""The parameters that the tests share."""

import pytest

KINDS = ("sink", "bridge", "webhook", "kafka", "group")
QUEUED_BYTES = 1 << 20
# Outputs divide half of it.
LITTLE_ROOM = {"mqtt": {"limits": {"queued-bytes": QUEUED_BYTES}}}


def each(kinds=KINDS, sizes=(1, 3), in_ci=None):
    """Runs a test for each `kind` of output and each `size` of site. CI's tier has only the kind `in_ci`, on one node."""
    cases = [
        pytest.param(kind, size, id=f"{kind}-{size}", marks=[pytest.mark.full] * ((kind, size) != (in_ci, 1)))
        for kind in kinds
        for size in sizes
    ]
    return pytest.mark.parametrize(("kind", "size"), cases)
