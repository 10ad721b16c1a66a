# SPDX-License-Identifier: Apache-2.0
"""The binaries of the latest release and of the one before, and the fixtures of a site with outputs."""

import os
from pathlib import Path

import pytest

from harness.outputs.fixtures import kafka, new_output, new_refusing, new_site, postgres, stack

__all__ = ["kafka", "new_output", "new_refusing", "new_site", "postgres", "stack"]


@pytest.fixture
def previous():
    return Path(os.environ["CORQTT_PREVIOUS_BIN"]).resolve()


@pytest.fixture
def older():
    return Path(os.environ["CORQTT_OLDER_BIN"]).resolve()
