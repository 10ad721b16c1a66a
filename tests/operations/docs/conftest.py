# SPDX-License-Identifier: Apache-2.0
import contextlib
import os

import pytest

from harness.manual.checkout import Checkout, NoPrivateNetworkError, private_network
from harness.manual.examples import RAN
from harness.manual.production import Production


@pytest.fixture(autouse=True)
def no_block_has_run():
    RAN.clear()


@pytest.fixture
def checkout(tmp_path):
    with contextlib.ExitStack() as stack:
        try:
            network = stack.enter_context(private_network())
        except NoPrivateNetworkError as why:
            pytest.skip(f"no private network is permitted here: {why}")
        checkout = stack.enter_context(Checkout(tmp_path, network))
        yield checkout
        if checkout.broker:
            print(checkout.broker.printed())


@pytest.fixture
def servers(tmp_path, request):
    """Three servers with the package, or as many as the marker `servers` says."""
    if os.geteuid():
        pytest.skip("namespaces and another user need root")
    marker = request.node.get_closest_marker("servers")
    with Production(tmp_path, marker.args[0] if marker else 3) as site:
        site.build()
        yield site


@pytest.fixture
def site(servers):
    servers.go_to_production()
    return servers
