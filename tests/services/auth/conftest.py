# SPDX-License-Identifier: Apache-2.0
"""Fixtures of the suite for authentication. A worker starts each server once, when its first test needs it."""

import contextlib
import os

import pytest

from harness.auth.deployment import Deployment
from harness.auth.sources import SOURCES, UsersFile
from harness.login import bearer, dashboard_command
from services.auth.migration import Migration


@pytest.fixture(scope="session")
def sources(tmp_path_factory):
    """The source of a name: sources("redis")."""
    started = {}
    with contextlib.ExitStack() as stack:

        def source(name):
            if name == "mysql" and not os.environ.get("CORQTT_TEST_MYSQLD"):
                pytest.skip("CORQTT_TEST_MYSQLD does not name the server of MySQL 8")
            if name not in started:
                started[name] = stack.enter_context(contextlib.closing(SOURCES[name](tmp_path_factory.mktemp(name))))
            return started[name]

        yield source


@pytest.fixture
def open_site(tmp_path_factory):
    """Starts a broker: open_site(source, more keys of its file, ...). The default source is an empty users file."""
    with contextlib.ExitStack() as stack:

        def start(source=None, more=None, **options):
            site = Deployment(tmp_path_factory.mktemp("site"), source or UsersFile(), more, **options)
            return stack.enter_context(contextlib.closing(site))

        yield start


@pytest.fixture
def open_editable(open_site, tmp_path):
    """As `open_site`, for an SQL source. Also returns an administrator's client of the HTTP API."""
    tokens = tmp_path / "tokens"
    token = dashboard_command("token", tokens, "test", "--role=admin")

    def start(source, more):
        source.server.allow_changes()
        site = open_site(source, more, dashboard={"tokens-file": str(tokens)})
        return site, bearer(site.broker, token)

    return start


@pytest.fixture
def migration(tmp_path):
    return Migration(tmp_path / "site")
