# SPDX-License-Identifier: Apache-2.0
"""Dead letters take half of their output's share, and are dropped only if that output says so."""

import re

import pytest

from harness.outputs.cases import LITTLE_ROOM, QUEUED_BYTES
from harness.outputs.letters import ROOT, Picky
from harness.outputs.site import SIZE
from harness.problems import LETTERS

SHARE = QUEUED_BYTES // 2
# Their letters need more than half of the share, and less than all of it.
COUNT = 3 * SHARE // 5 // SIZE


@pytest.fixture
def picky(stack):
    return stack.enter_context(Picky())


def publish_rejected(site):
    """Returns what was acknowledged. A client whose events wait is refused before the output is full."""
    sent = []
    for _ in range(COUNT):
        sent += site.offer(name="rejected", root=ROOT)
        site.publish(name="good", root=ROOT, size=0)
    return sent


def used_part(site, output):
    series = re.escape(f'corqtt_dead_letters_used_ratio{{output="{output.name}"}}')
    return float(re.search(rf"^{series} (.+)$", site.nodes[0].metrics_page(), re.MULTILINE)[1])


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.full)])
@pytest.mark.parametrize("command", ["resend", pytest.param("delete", marks=pytest.mark.full)])
def test_full_dead_letters_hold_up_their_queue_until_a_command_frees_the_room(new_site, picky, size, command):
    site = new_site(size, picky, blocks=LITTLE_ROOM)
    sent = publish_rejected(site)
    site.until(lambda: used_part(site, picky) > 0.98, "the letters have filled their room")
    assert site.says(f"the output {picky.name} has dead letters that fill 9")
    (row,) = site.api().get(LETTERS)
    assert row["bytes"] <= SHARE // 2 and row["count"] < len(sent)
    site.until(lambda: min(of["limit_bytes"] for of in site.queues(picky)) < 0.51 * SHARE, "the queue has the other half")

    if command == "delete":
        deleted = site.api().delete(f"{LETTERS}/messages", source=picky.name, node=row["node"], to=row["last_id"])["deleted"]
        site.until(lambda: sorted(picky.letters(site)) == sent[deleted:], "the others are dead letters")
    else:
        picky.open(site)

        def resend():
            site.api().post(f"{LETTERS}/resend", source=picky.name, node=row["node"])
            return set(sent) <= set(picky.received()) and not site.api().get(LETTERS)

        site.until(resend, "all have arrived")
    assert not site.says("has dead letters that fill")
    assert sum(node.metric("corqtt_dead_letters_dropped_total") for node in site.nodes) == 0


def test_with_drop_oldest_the_oldest_dead_letters_make_room_and_are_counted(new_site, picky):
    picky.drop_oldest()
    site = new_site(1, picky, blocks=LITTLE_ROOM)
    sent = publish_rejected(site)

    def is_settled():
        kept, dropped = picky.letters(site), site.nodes[0].metric("corqtt_dead_letters_dropped_total")
        return dropped > 0 and sorted(kept) == sent[int(dropped) :]

    site.until(is_settled, "the newest are dead letters, and the others are counted")
    assert 0.9 < used_part(site, picky) <= 1
    assert site.says("it has dropped dead letters")
