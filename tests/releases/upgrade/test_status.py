# SPDX-License-Identifier: Apache-2.0
"""What `ctl status` says of a cluster whose upgrade is unfinished."""

import re

import pytest

from harness.cluster import running
from harness.ctl import ctl
from harness.faults.clock import FAKETIME
from harness.waiting import until

pytestmark = pytest.mark.full


def test_a_node_of_the_previous_release_is_named_and_so_is_its_clock(previous, tmp_path):
    with running(tmp_path, program=previous) as cluster:
        cluster.nodes[0].stop()
        cluster.nodes[0] = cluster.spawn(0, program=None)
        cluster.nodes[2].stop()
        cluster.nodes[2] = cluster.spawn(2, env={"LD_PRELOAD": FAKETIME, "FAKETIME": "+600s", "FAKETIME_DONT_FAKE_MONOTONIC": "1"})
        for pattern in (r"note: node1: it runs version \S+, but node2 runs \S+, node3 runs", r"clock .*is (9m 5|10m).* ahead"):
            until(lambda: ctl(cluster, 0, "status", status=None), re.compile(pattern).search, pattern)
