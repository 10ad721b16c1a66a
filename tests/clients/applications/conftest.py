# SPDX-License-Identifier: Apache-2.0
"""Fixtures that end what a test has started, in reverse order."""

import contextlib

import pytest

from clients.applications.sites import Single, Three
from harness import V5
from harness.client import World
from harness.program import Program


@pytest.fixture
def keep():
    with contextlib.ExitStack() as stack:
        yield lambda started: stack.enter_context(contextlib.closing(started))


@pytest.fixture
def run(keep):
    """Starts a program: run(hivemq(port, "each", "in/#"))."""
    return lambda command: keep(Program(command))


@pytest.fixture
def connect(keep):
    """Connects a client of the test's own: connect(broker)."""
    return lambda broker: keep(World(broker, V5)).connect()


@pytest.fixture(params=[Single, Three], ids=["restart", "crash"])
def site(request, keep, tmp_path):
    return keep(request.param(tmp_path))
