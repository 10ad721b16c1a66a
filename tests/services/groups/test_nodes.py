# SPDX-License-Identifier: Apache-2.0
"""One node of three dies or leaves."""

import time

import pytest

from harness import Deadline
from harness.sessions import await_adoption
from harness.site import Site
from harness.traffic.crew import HANGS, Crew

pytestmark = pytest.mark.full


@pytest.mark.parametrize("group", ["workers", "ordered"])
@pytest.mark.parametrize("qos", [1, 2])
def test_a_dead_nodes_part_of_the_backlog_is_adopted(closing, tmp_path, qos, group):
    site = closing(Site(tmp_path, 3, {"mqtt": {"shared": {"groups": {"ordered": "hash-topic"}}}}, is_hasty=True))
    # an ordered group has its backlog on one node, so it takes several groups to have some on the dead one
    crews = [closing(Crew(site.nodes, group)) for _ in range(1 if group == "workers" else 6)]
    for crew in crews:
        crew.scale_to_zero(qos=qos)
        crew.publish(900 // len(crews), qos=qos, padding=1000, key=lambda number: number % 20)
    site.nodes[2].kill()
    await_adoption(site.cluster, 2)
    for crew in crews:
        crew.hire(node=site.nodes[0], qos=qos)
        crew.await_each_done_once()


def test_a_node_that_leaves_hands_its_part_of_the_backlog_over(closing, tmp_path):
    site = closing(Site(tmp_path, 3, {"leave": "leave"}))
    crew = closing(Crew(site.nodes))
    crew.scale_to_zero()
    holder = crew.hire(HANGS, node=site.nodes[2], clean=True)
    crew.publish(900, padding=1000)
    crew.until(lambda: holder.inbox, "the member holds jobs")
    site.nodes[2].terminate()
    holder.await_closed()
    assert site.nodes[2].wait() == 0
    crew.hire(node=site.nodes[0])
    crew.await_each_done_once()


@pytest.mark.parametrize("qos", [1, 2])
def test_an_ordered_group_loses_no_job_that_is_published_while_its_home_leaves(closing, tmp_path, qos):
    # it takes many groups to have a home on the node that leaves
    groups = {f"ordered{number}": "hash-topic" for number in range(12)}
    site = closing(Site(tmp_path, 3, {"leave": "leave", "mqtt": {"shared": {"groups": groups}}}))
    crews = [closing(Crew(site.nodes[:1], group, "jobs")) for group in groups]
    for crew in crews:
        crew.scale_to_zero(1, qos=qos)
    source, leaver = crews[0], site.nodes[2]
    publishers = [source.publisher()]
    source.publish(10, via=publishers, qos=qos)
    leaver.terminate()
    deadline = Deadline("the node leaves", 30)
    while leaver.process.poll() is None:
        deadline.left()
        source.publish(1, via=publishers, qos=qos)
    assert leaver.wait() == 0
    assert not source.refused
    for crew in crews:
        crew.hire(qos=qos)
        crew.await_done(source.accepted)
        assert qos == 1 or sorted(crew.done) == source.accepted


def test_new_jobs_reach_the_live_members_within_seconds_of_a_nodes_death(closing, tmp_path):
    site = closing(Site(tmp_path, 3))
    # without the leader, the wait would be for an election
    victim = next(node for node in site.nodes if not node.metric("corqtt_raft_leader"))
    crew = closing(Crew(site.nodes))
    for _ in site.nodes:
        crew.hire()
    publishers = [crew.publisher(node) for node in site.nodes if node is not victim]
    crew.publish(60, key=lambda number: number)
    crew.await_done()
    victim.kill()
    killed_at = time.monotonic()
    crew.publish(60, via=publishers, key=lambda number: number)
    crew.await_done()
    # `link-stall`, and time for a loaded machine
    assert time.monotonic() - killed_at < 3 + 2.5
