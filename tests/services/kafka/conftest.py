# SPDX-License-Identifier: Apache-2.0
"""One Kafka for all tests of a run, and brokers with a bridge to it."""

import contextlib

import pytest

from harness import V5
from harness.outputs.kafka_bridge import Bridge, Gate
from harness.servers.kafka import Kafka
from harness.wire import Wire


@pytest.fixture(scope="session")
def kafka():
    """Has the request limit of Azure Event Hubs."""
    with contextlib.closing(Kafka({"socket.request.max.bytes": 1_046_528})) as running:
        yield running


@pytest.fixture
def gate(kafka):
    with contextlib.closing(Gate(kafka)) as closed:
        yield closed


@pytest.fixture
def bridged(spawn, tmp_path):
    """Starts a broker with a store and a bridge: bridged(ADDRESS, conf=YAML, is_async=True) returns the broker and its Bridge."""
    brokers = []

    def start(address, *, conf=None, shards=None, store="redb", arguments=(), **settings):
        bridge = Bridge(tmp_path, address, **settings)
        arguments = [*bridge.store_flags(store), *arguments]
        brokers.append(spawn(conf=bridge.conf(conf), shards=shards, arguments=arguments, level="info"))
        return brokers[-1], bridge

    yield start
    # pytest shows it if the test has failed
    print(*(broker.log_tail(25) for broker in brokers), sep="\n")


@pytest.fixture
def client(bridged):
    """Connects raw clients, which are closed before the brokers of `bridged` stop: client(broker, "c1")."""
    with contextlib.ExitStack() as stack:

        def connect(broker, client_id=None, version=V5, **settings):
            wire = stack.enter_context(contextlib.closing(Wire(broker, version)))
            wire.connect(client_id, **settings)
            return wire

        yield connect
