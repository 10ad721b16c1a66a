# SPDX-License-Identifier: Apache-2.0
"""This build recovers a node of the latest release. CORQTT_PREVIOUS_BIN is the release's binary."""

import pytest

from harness.outputs.letters import Picky
from harness.recovered import Survivor
from harness.sessions import sleeper
from harness.traffic.backups import WINDOW, check_numbers, queued, send_window


@pytest.mark.full
def test_the_copies_of_the_latest_release_are_recovered(new_site, new_output, stack, previous):
    site = new_site(3, new_output("webhook"), picky := stack.enter_context(Picky()), program=previous)
    names = [sleeper(node, "load/#") for node in site.nodes]
    send_window(site.client(1), "load/1/2", 2, 0)
    site.publish_everywhere(20)
    picky.set_aside(site, site.places)
    site.cluster.settings["program"] = None
    node = Survivor(site.cluster).outlive_the_others()
    for name in names:
        check_numbers(queued(node, name), {"load/1/2": WINDOW})
    for output in site.outputs:
        output.open(site)
        output.verify(site)
