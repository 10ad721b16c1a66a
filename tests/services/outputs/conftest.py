# SPDX-License-Identifier: Apache-2.0
"""The fixtures of a site with outputs, and one output of the kind under test."""


import pytest

from harness.outputs.fixtures import kafka, new_output, new_refusing, new_site, postgres, stack

__all__ = ["kafka", "new_output", "new_refusing", "new_site", "postgres", "stack"]


@pytest.fixture
def output(new_output, kind):
    return new_output(kind)
