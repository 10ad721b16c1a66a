# SPDX-License-Identifier: Apache-2.0
"""Receivers, and single brokers with events."""

import contextlib

import pytest
import yaml

from harness import V5
from harness.broker import SpawnedBroker
from harness.servers.receiver import Receiver
from harness.wire import Wire


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


@pytest.fixture
def receiver(stack):
    return stack.enter_context(contextlib.closing(Receiver().open()))


@pytest.fixture
def absent(stack):
    """A receiver that does not listen yet."""
    return stack.enter_context(contextlib.closing(Receiver()))


@pytest.fixture
def start(stack, tmp_path):
    """Starts the broker `n1` with these webhooks, on what an earlier one has left."""

    def end(broker):
        broker.kill()
        print(broker.log_tail(25))
        assert not broker.panicked

    def spawn(*webhooks, topics=False, more=None, store="redb", flags=(), **settings):
        conf = yaml.safe_dump({"events": {"topics": topics, "webhooks": list(webhooks)}, **(more or {})})
        flags = ["--node-name=n1", f"--storage-way={store}", f"--storage-path={tmp_path}/data", *flags]
        broker = SpawnedBroker(conf=conf, arguments=flags, level="info", **settings)
        stack.callback(end, broker)
        return broker

    return spawn


@pytest.fixture
def client(stack):
    def connect(broker, client_id, version=V5, **settings):
        wire = stack.enter_context(contextlib.closing(Wire(broker, version)))
        wire.connect(client_id, **{"keep_alive": 0, **settings})
        return wire

    return connect
