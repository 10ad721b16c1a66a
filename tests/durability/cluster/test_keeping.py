# SPDX-License-Identifier: Apache-2.0
"""Short runs of the faults that the soak does not draw; `scripts/measure.sh cluster keeping` does them in full."""

import pytest

from harness.faults.keeping import Plan, run

# fault -> seconds
SHORT = {"kill-old-holder": 0, "kill-new-holder": 0, "replicas-on-off": 2}
IN_DEFAULT_TIER = ("kill-old-holder",)
# seconds; long enough that some messages are durably acknowledged before the fault, and must not come again
MARGIN = 1.5


@pytest.mark.parametrize("fault", [pytest.param(name, marks=[pytest.mark.full] * (name not in IN_DEFAULT_TIER)) for name in SHORT])
def test_nothing_acknowledged_is_lost(tmp_path, fault):
    figures, details = run(Plan(fault, seconds=SHORT[fault], margin=MARGIN, rate=20, store="redb"), parent=tmp_path)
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
