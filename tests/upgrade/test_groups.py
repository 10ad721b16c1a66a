# SPDX-License-Identifier: Apache-2.0
"""A shared group with waiting jobs goes through a rolling upgrade from a release whose members each had their own queue."""

import contextlib
import os
from pathlib import Path

import pytest

from cluster.upgrade import await_new_level, level_of
from groups.crew import HANGS, Crew
from groups.site import Site

# The first protocol level at which a backlog belongs to its group.
WORK_QUEUES = 9


@pytest.fixture
def previous():
    if level_of(program := Path(os.environ["CORQTT_PREVIOUS_BIN"]).resolve()) >= WORK_QUEUES:
        pytest.skip("needs the binary of 0.5.0 or an earlier release")
    return program


@pytest.mark.parametrize("qos", [1, 2])
def test_the_queues_of_members_join_the_backlog_once_the_level_has_risen(previous, tmp_path, qos):
    with contextlib.closing(Site(tmp_path, 3, program=previous)) as site, contextlib.closing(Crew(site.nodes)) as crew:
        cluster = site.cluster

        def upgrade(place):
            cluster.nodes[place].stop()
            cluster.nodes[place] = cluster.spawn(place, program=None)
            cluster.await_ready()
            cluster.await_copies(place)

        crew.scale_to_zero(qos=qos)
        for place in (0, 1):
            crew.publish(450, qos=qos, padding=1000)
            upgrade(place)
        crew.publish(90, qos=qos)

        # As in the release: the old jobs stay with their members, and a member has no window.
        worker = crew.hire(HANGS, node=cluster.nodes[0], qos=qos)
        new = crew.publish(90, qos=qos)
        crew.until(lambda: len(worker.inbox) >= len(new), "the worker holds all new jobs")
        crew.work_for(4)
        assert sorted(worker.held) == new
        # At QoS 1 the worker takes its jobs along, and they have to return too.
        if qos == 2:
            worker.job_seconds = 0
            crew.await_done(new)
            crew.work_for(0.5)
        worker.disconnect()

        upgrade(2)
        await_new_level(cluster)
        crew.publish(90, qos=qos)
        for _ in range(3):
            crew.hire(qos=qos)
        crew.await_each_done_once()


def test_a_connected_members_queue_is_shared_once_the_level_has_risen(previous, tmp_path):
    with contextlib.closing(Site(tmp_path, 3, program=previous)) as site, contextlib.closing(Crew(site.nodes)) as crew:
        for place in site.cluster.places:
            if place == 2:
                stuck = crew.hire(HANGS, node=site.nodes[0], connect={"receive_maximum": 5})
                crew.publish(600, padding=1000)
            site.nodes[place].stop()
            site.nodes[place] = site.cluster.spawn(place, program=None)
            site.cluster.await_ready()
            site.cluster.await_copies(place)
        await_new_level(site.cluster)
        crew.hire(node=site.nodes[1])
        crew.await_done(set(crew.accepted) - set(stuck.held))
        stuck.job_seconds = 0
        crew.await_each_done_once()
