# SPDX-License-Identifier: Apache-2.0
"""Three nodes behave as mosquitto does, also through an operator's event. DIFFERENTIAL_EVENT_SEEDS=7,61-99 chooses the seeds."""

import pytest

from harness.broker import ROOT
from protocol.differential.allowances import QUOTATIONS
from protocol.differential.brokers import mosquitto
from protocol.differential.event_comparison import EventComparison
from protocol.differential.event_generator import EventGenerator
from protocol.differential.exceptions import EXCUSES
from protocol.differential.operator import Operator
from protocol.differential.seeds import replay_line, seeds

VARIABLE = "DIFFERENTIAL_EVENT_SEEDS"
SHOWN_PER_CAUSE = 4


@pytest.mark.full
def test_each_allowance_is_in_the_guarantees():
    paths = (ROOT / folder / "delivery-guarantees.md" for folder in ("docs", "docs/internals/details"))
    text = " ".join(word for path in paths for word in path.read_text().split())
    assert [quotation for quotation in QUOTATIONS.values() if quotation not in text] == []


@pytest.mark.full
@pytest.mark.parametrize("seed", seeds(VARIABLE, range(1, 61)))
def test_an_event(seed, request):
    generator = EventGenerator(seed)
    steps = generator.scenario()
    comparison = EventComparison(steps, EXCUSES, generator.everything, generator.applications)
    with mosquitto() as control:
        comparison.record(control)
    assert not comparison.cut
    with Operator() as operator:
        try:
            operator.start()
            found = comparison.differences(operator)
        finally:
            print(*(process.log_tail(40) for process in operator.processes), sep="\n")
        assert all(node.is_running for node in operator.nodes) or found, "a node has ended"
    assert not any(process.panicked for process in operator.processes)
    if found:
        lines = [f"seed {seed}, {steps[comparison.event.first].operator} in step {comparison.event.first}: {'; '.join(found)}"]
        for cause, differences in found.items():
            lines += [f"{cause} ({len(differences)}):", *(f"  {each}" for each in differences[:SHOWN_PER_CAUSE])]
        if any("link is too slow for raft" in line for process in operator.processes for line in process.lines):
            lines.append("note: the machine was so loaded that the nodes logged `link is too slow for raft`")
        pytest.fail("\n".join([*lines, f"replay: {replay_line(VARIABLE, seed, request)}"]), pytrace=False)
