# SPDX-License-Identifier: Apache-2.0
"""Local scripts and `corqtt ctl` reach the clients of all nodes while an upgrade is unfinished."""

import contextlib

import pytest

from harness import V5
from harness.backup import url
from harness.cluster import running
from harness.ctl import Ctl
from harness.http import CLUSTER, Api
from harness.wire import Wire

pytestmark = pytest.mark.full


def test_a_written_false_serves_scripts_and_the_default_serves_ctl(previous, tmp_path):
    home = {"XDG_CONFIG_HOME": str(tmp_path / ".config")}
    with running(tmp_path, program=previous, trusts_loopback=False, env=home) as cluster, contextlib.ExitStack() as stack:
        for place, more in enumerate(({"dashboard": {"require-login": False}}, {})):
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=None, more=more)
            cluster.await_ready()
        trusting, default, old = cluster.nodes
        names = [f"sensor-{place}" for place in cluster.places]
        for name, node in zip(names, cluster.nodes, strict=True):
            stack.enter_context(contextlib.closing(Wire(node, V5))).connect(name)

        listings = [Api(trusting).request("GET", f"{CLUSTER}/clients").body.decode()]
        listings += [Ctl(tmp_path, url(node)).run("clients").stdout for node in (default, old)]
        assert all(name in listing for name in names for listing in listings), listings
        Api(default).request("GET", f"{CLUSTER}/clients").expect(401)
