# SPDX-License-Identifier: Apache-2.0
"""One short run for each kind of fault; `scripts/cluster.sh keeping` does them in full."""

import pytest

from cluster.keeping import FAULTS, Plan, run
from cluster.sessions import namespaces

# fault -> seconds; 4 are more than a lease and than `link-stall`
SHORT = {
    "kill-follower": 4,
    "kill-leader": 1,
    "kill-old-holder": 0,
    "kill-new-holder": 0,
    "kill-all": 0,
    "power-cut": 0,
    "power-cut-all": 0,
    "stop-2s": 2,
    "stop-15s": 15,
    "partition-10s": 4,
    "link-cut": 2,
    "one-way-leader-follower1": 2,
    "loss-30-percent": 2,
    "rolling-restart": 0,
    "replace-all": 0,
    "two-of-five": 0,
    "replicas-on-off": 2,
}
IN_DEFAULT_TIER = ("kill-leader", "kill-old-holder", "partition-10s")
# seconds; long enough that some messages are durably acknowledged before the fault, and must not come again
MARGIN = 1.5


@pytest.fixture
def network(fault):
    if not FAULTS[fault].needs_network:
        yield None
        return
    with namespaces(3) as made:
        yield made


@pytest.mark.parametrize("fault", [pytest.param(name, marks=[pytest.mark.full] * (name not in IN_DEFAULT_TIER)) for name in SHORT])
def test_nothing_acknowledged_is_lost(tmp_path, fault, network):
    figures, details = run(Plan(fault, seconds=SHORT[fault], margin=MARGIN, rate=20, store="redb"), network, tmp_path)
    print(details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


def test_what_is_lost_is_counted(tmp_path):
    """Memory keeps nothing, and the count says so."""
    plan = Plan("kill-follower", seconds=0, margin=0.5, rate=20, store="memory", patience=1)
    figures, details = run(plan, parent=tmp_path)
    assert figures["verdict"] == "BROKEN"
    assert figures["lost"] > 0
    assert "lost at away" in details
