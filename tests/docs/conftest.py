# SPDX-License-Identifier: Apache-2.0
import os

import pytest

from docs.site import Site


@pytest.fixture
def servers(tmp_path, request):
    """Three servers with the package, or as many as the marker `servers` says."""
    if os.geteuid():
        pytest.skip("namespaces and another user need root")
    marker = request.node.get_closest_marker("servers")
    with Site(tmp_path, marker.args[0] if marker else 3) as site:
        site.build()
        yield site


@pytest.fixture
def site(servers):
    servers.go_to_production()
    return servers
