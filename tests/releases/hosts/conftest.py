# SPDX-License-Identifier: Apache-2.0
"""The two releases, and a box for one test."""

import os

import pytest

from harness.broker import ROOT, binary
from releases.hosts.box import Box
from releases.hosts.releases import Release


@pytest.fixture(scope="session", autouse=True)
def readable_files():
    """Services and containers read, as other users, what the tests write."""
    umask = os.umask(0o022)
    yield
    os.umask(umask)


@pytest.fixture(scope="session")
def current():
    return Release(ROOT, binary())


@pytest.fixture(scope="session")
def previous(tmp_path_factory):
    return Release.latest(tmp_path_factory.mktemp("previous"), os.environ["CORQTT_PREVIOUS_BIN"])


@pytest.fixture
def box(tmp_path):
    with Box(tmp_path / "box") as booted:
        yield booted
        # pytest shows it if the test has failed
        print(booted.attempt("journalctl --no-pager --lines=150").stdout)
