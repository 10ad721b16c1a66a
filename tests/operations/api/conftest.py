# SPDX-License-Identifier: Apache-2.0
"""HTTP clients of the shared broker."""

import pytest

from harness.http import Api


@pytest.fixture
def api(broker):
    return Api(broker)
