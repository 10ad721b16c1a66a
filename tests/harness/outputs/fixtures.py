# SPDX-License-Identifier: Apache-2.0
"""One PostgreSQL and one Kafka for each worker that needs them, and the outputs and the site of a test."""

import contextlib

import pytest

from harness.outputs import kinds, refusing
from harness.outputs.site import OutputSite
from harness.servers.databases import Postgres
from harness.servers.kafka import Kafka


@pytest.fixture(scope="session")
def postgres():
    with contextlib.closing(Postgres()) as server:
        yield server


@pytest.fixture(scope="session")
def kafka():
    with contextlib.closing(Kafka()) as server:
        yield server


@pytest.fixture
def stack():
    with contextlib.ExitStack() as entered:
        yield entered


@pytest.fixture
def new_output(request, stack, tmp_path):
    """Makes an output of a kind: new_output("sink")."""
    makers = {
        "sink": lambda: kinds.Sink(request.getfixturevalue("postgres"), tmp_path),
        "bridge": lambda: kinds.Bridge(tmp_path),
        "webhook": kinds.Webhook,
        "kafka": lambda: kinds.Kafka(request.getfixturevalue("kafka")),
        "group": kinds.Group,
        "ordered-group": kinds.OrderedGroup,
    }
    return lambda kind, **options: stack.enter_context(makers[kind](**options))


@pytest.fixture
def new_refusing(request, stack, tmp_path):
    """As `new_output`, with a receiver that refuses the messages above `refusing.LIMIT`."""
    makers = {
        "sink": lambda: refusing.Sink(request.getfixturevalue("postgres"), tmp_path),
        "bridge": refusing.Bridge,
        "webhook": refusing.Webhook,
        "kafka": lambda: refusing.Kafka(request.getfixturevalue("kafka")),
        "group": refusing.Group,
    }

    def make(kind):
        (output := stack.enter_context(makers[kind]())).take(refusing.LIMIT)
        return output

    return make


@pytest.fixture
def new_site(stack, tmp_path):
    """Starts a site: new_site(SIZE, *OUTPUTS, blocks=SETTINGS)."""
    return lambda *arguments, directory=tmp_path, **options: stack.enter_context(
        OutputSite(directory / "site", *arguments, **options)
    )
