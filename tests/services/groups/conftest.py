# SPDX-License-Identifier: Apache-2.0
"""Each test runs on one node and on three."""

import contextlib

import pytest

from harness.site import Site
from harness.traffic.crew import Crew

STRATEGIES = ("round-robin", "random", "local-first", "sticky", "hash-client", "hash-topic")


@pytest.fixture(scope="session", params=[1, 3], ids=["one-node", "three-nodes"])
def node_count(request):
    return request.param


@pytest.fixture(scope="session")
def site(node_count, tmp_path_factory):
    """Is shared by the tests. A group that is named after a strategy has that strategy."""
    settings = {"mqtt": {"shared": {"groups": {name: name for name in STRATEGIES}}}}
    with contextlib.closing(Site(tmp_path_factory.mktemp("site"), node_count, settings)) as found:
        yield found


@pytest.fixture
def closing():
    """closing(thing) returns the thing, and closes it after the test."""
    with contextlib.ExitStack() as stack:
        yield lambda thing: stack.enter_context(contextlib.closing(thing))


@pytest.fixture
def crew(site, closing):
    return closing(Crew(site.nodes))


@pytest.fixture
def own_site(node_count, closing, tmp_path):
    """Starts a site with the arguments of `Site`."""
    return lambda *settings, **more: closing(Site(tmp_path / "site", node_count, *settings, **more))
