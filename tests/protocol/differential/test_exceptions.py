# SPDX-License-Identifier: Apache-2.0
"""Each intended difference still exists, and the manual lists them all. The examples also show that differences are found."""

import re

import pytest

from harness import V5, wire
from harness.broker import ROOT
from protocol.differential.brokers import mosquitto
from protocol.differential.comparison import Comparison
from protocol.differential.exceptions import EXCEPTIONS, EXCUSES

EXAMPLES = [(each, *example) for each in EXCEPTIONS for example in each.examples]


def difference_in(comparison, corqtt):
    """The examples share one client id and one topic, so this first clears both."""
    client, _ = wire.opened(corqtt.nodes[0], V5, "a")
    client.publish("t", qos=1, retain=True)
    client.close()
    return comparison.first_difference(corqtt.nodes, awaits_messages=False)


def test_the_manual_shows_the_same_list():
    section = (ROOT / "docs/internals/details/mosquitto.md").read_text().split("## What clients notice\n")[1].split("\n## ")[0]
    rows = re.findall(r"^\| (.*) \| (.*) \|$", section, re.MULTILINE)[1:]
    assert rows == [(each.corqtt, each.reason) for each in EXCEPTIONS]


@pytest.mark.parametrize(("intended", "text", "steps"), EXAMPLES, ids=range(len(EXAMPLES)))
def test_an_example_differs_unless_it_is_excused(intended, text, steps, single):
    plain, excused = Comparison(steps), Comparison(steps, EXCUSES)
    for comparison in (plain, excused):
        with mosquitto() as control:
            comparison.record(control)
        assert not comparison.cut
    assert text in difference_in(plain, single).text
    if intended.excuse:
        assert difference_in(excused, single) is None
