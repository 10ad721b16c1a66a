# SPDX-License-Identifier: Apache-2.0
"""Fixtures of the bridges' tests."""

import socket

import pytest

from harness import DEADLINE, V5, V311, VERSION_NAMES
from harness.bridges.testbed import Bed
from harness.transport import LOOPBACK


@pytest.fixture
def bed(tmp_path):
    with Bed(tmp_path) as made:
        yield made
        for broker in made.brokers:
            print(broker.log_tail(20))


@pytest.fixture
def server():
    with socket.create_server((LOOPBACK, 0)) as made:
        made.settimeout(DEADLINE)
        yield made


@pytest.fixture(params=["mosquitto", "corqtt"])
def kind(request):
    return request.param


@pytest.fixture(params=[V311, V5], ids=VERSION_NAMES.get)
def version(request):
    return request.param
