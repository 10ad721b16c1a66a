# SPDX-License-Identifier: Apache-2.0
"""One server of each kind for each worker, and a table or measurement for each test."""

import contextlib

import pytest

from harness.outputs.sinks import SinkBroker, settings
from harness.servers.databases import Postgres
from harness.servers.sink_databases import Influx, Measurement, Table


@pytest.fixture(scope="session")
def postgres():
    with contextlib.closing(Postgres()) as server:
        yield server


@pytest.fixture(scope="session")
def influx():
    with contextlib.closing(Influx()) as server:
        yield server


@pytest.fixture
def new_table(postgres, tmp_path):
    return lambda columns=None: Table(postgres, tmp_path, columns)


@pytest.fixture
def measurement(influx, tmp_path):
    return Measurement(influx, tmp_path)


@pytest.fixture
def start(spawn):
    sites = []

    def start_site(*sinks, more=None, **options):
        sites.append(SinkBroker(spawn(conf=settings(*sinks, **more or {}), level="info", **options)))
        return sites[-1]

    yield start_site
    print(*(site.broker.log_tail(15) for site in sites))
