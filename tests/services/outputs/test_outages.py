# SPDX-License-Identifier: Apache-2.0
"""While its receiver is away, an output keeps each acknowledged message through kills, lost nodes and a restored backup."""

import os
import random
import subprocess

import pytest

from harness import V5
from harness.outputs.cases import KINDS, each
from harness.outputs.kinds import DELIVERY_SECONDS
from harness.outputs.letters import Picky
from harness.traffic.crowd import Crowd, Sender


@each()
def test_each_message_is_delivered_or_refused_on_a_small_disk(new_site, output, size, stack, tmp_path):
    """A single broker has the 64 MB of docs/limits.md. A cluster needs larger disks, so it gets a small limit instead."""
    (disk := tmp_path / "disk").mkdir()
    if size == 1:
        if os.geteuid():
            pytest.skip("mounting a file system needs root")
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64000000", "tmpfs", disk], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
    site = new_site(size, output, directory=disk, blocks={} if size == 1 else {"mqtt": {"limits": {"queued-bytes": "8MiB"}}})
    for _ in range(35):
        site.offer(100, size - 1, size=10_000)
    assert len(site.acknowledged) > 300
    assert site.refused
    output.open(site)
    output.verify(site)
    site.until(lambda: site.offer(1, size - 1), "the output takes messages again")


@each(("webhook", "kafka"))
def test_five_kills_lose_no_message_and_repeat_none_of_qos_2(new_site, output, size):
    site = new_site(size, output)
    with Crowd(site, random.Random(0)) as crowd:
        sender = Sender(crowd, 0, "pump", V5)
        for kills in range(5):
            sender.rate = 1000
            assert crowd.serve(
                DELIVERY_SECONDS, lambda kills=kills: len(sender.acknowledged) > 100 * (kills + 1) and sender.pending
            )
            site.nodes[0].kill()
            sender.rate = 0
            crowd.during(lambda: site.start(0))
        assert crowd.serve(DELIVERY_SECONDS, lambda: sender.is_done)
    assert (sender.refused, sender.sessions_lost) == (0, 0)
    output.open(site)
    received = output.await_keys(sender.acknowledged)
    once = [key for key in received if key[1] == 2 or key not in sender.repeated]
    assert len(once) == len(set(once))
    output.verify_order([key for key in received if key not in sender.repeated])


@each((*KINDS, "ordered-group"), sizes=[3])
def test_the_queue_of_a_node_that_stays_away_is_delivered(new_site, output, size):
    site = new_site(size, output)
    site.publish_everywhere(300, size=100)
    site.lose(site.holder(output))
    output.open(site)
    output.verify(site)


@each((*KINDS, "ordered-group"), in_ci="webhook")
def test_a_backlog_outlasts_a_restart_a_lost_disk_and_a_restored_backup(new_site, output, size):
    site = new_site(size, output)
    site.publish_everywhere(100)
    site.restart()
    site.publish_everywhere(100)
    if site.cluster:
        site.lose(site.holder(output))
        site.publish_everywhere(100)
    site.restore_elsewhere()
    site.publish(100)
    output.open(site)
    output.verify(site)


@pytest.mark.full
@pytest.mark.parametrize("size", [1, 3])
def test_dead_letters_and_waiting_events_outlast_a_lost_disk_and_a_restored_backup(new_site, stack, size):
    site = new_site(size, picky := stack.enter_context(Picky()))
    picky.set_aside(site, site.places)
    if site.cluster:
        site.lose(2)
        site.until(lambda: sorted(picky.letters(site)) == sorted(picky.rejected), "the adopter lists the letters")
    site.restore_elsewhere()
    picky.open(site)
    picky.verify(site)


@each(("webhook", "kafka"))
def test_a_will_of_each_qos_reaches_the_output(new_site, output, size):
    site = new_site(size, output)
    output.open(site)
    for qos in range(3):
        output.await_keys([site.leave_will(place, qos) for place in site.places])
    output.verify(site)
