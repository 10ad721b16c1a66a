# SPDX-License-Identifier: Apache-2.0
"""The seeds of a worker share its broker and its cluster."""

import pytest

from protocol.differential.brokers import Corqtt


@pytest.fixture(scope="module")
def single():
    yield (found := Corqtt(1))
    found.stop()


@pytest.fixture(scope="module")
def three():
    yield (found := Corqtt(3))
    found.stop()
