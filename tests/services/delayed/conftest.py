# SPDX-License-Identifier: Apache-2.0
"""The sites of the outputs' tests: a single broker or three nodes, with two shards and a listener for each tenant."""

import pytest

from harness.outputs.fixtures import new_output, new_site, stack

__all__ = ["new_output", "new_site", "stack"]


@pytest.fixture(params=[1, pytest.param(3, marks=pytest.mark.full)], ids=["single", "cluster"])
def size(request):
    return request.param


@pytest.fixture
def site(new_site, size):
    return new_site(size)
