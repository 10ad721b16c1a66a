# SPDX-License-Identifier: Apache-2.0
"""An ordered backlog of an earlier release keeps its order through an upgrade, ahead of all later jobs."""

import contextlib

import pytest

from harness import V5
from harness.releases.upgrade import await_new_level
from harness.sessions import ADOPTION_SECONDS
from harness.site import Site
from harness.traffic.crew import Crew
from harness.traffic.ordered import GROUPS, SETTINGS, assert_in_order, key
from harness.wire import PUBCOMP, PUBREC, PUBREL, ack, opened, persistent

pytestmark = pytest.mark.full


def with_backlog(stack, tmp_path, release, qos):
    """Three nodes of the release, which start again with this build; their crews; and the crew that publishes."""
    site = stack.enter_context(contextlib.closing(Site(tmp_path, 3, SETTINGS, program=release)))
    crews = [stack.enter_context(contextlib.closing(Crew(site.nodes, group, "jobs"))) for group in GROUPS]
    for crew in crews:
        crew.scale_to_zero(qos=qos)
    source = crews[0]
    source.publish(100, via=[source.publisher()], qos=qos, key=key)
    site.cluster.settings["program"] = None
    return site, crews, source


@pytest.mark.parametrize("qos", [1, 2])
def test_an_ordered_backlog_outlasts_a_rolling_upgrade(stack, tmp_path, previous, qos):
    site, crews, source = with_backlog(stack, tmp_path, previous, qos)
    for place in site.cluster.places:
        site.nodes[place].stop()
        site.cluster.bring_back(place)
        site.cluster.await_copies(place, ADOPTION_SECONDS)
        if place == 0:
            publishers = [source.publisher()]
        source.publish(20, via=publishers, qos=qos, key=key)
    await_new_level(site.cluster)
    source.publish(20, via=publishers, qos=qos, key=key)
    work_off(site, crews, source, qos)


@pytest.mark.parametrize("qos", [1, 2])
def test_an_ordered_backlog_of_the_older_release_outlasts_an_upgrade_of_all_nodes_at_once(stack, tmp_path, older, qos):
    site, crews, source = with_backlog(stack, tmp_path, older, qos)
    for node in site.nodes:
        node.terminate()
    assert [node.wait() for node in site.nodes] == [0] * 3
    site.cluster.bring_back(*site.cluster.places)
    site.cluster.await_ready()
    source.publish(20, via=[source.publisher()], qos=qos, key=key)
    work_off(site, crews, source, qos)


def test_a_qos_2_job_that_awaits_its_pubcomp_moves_between_the_releases(stack, tmp_path, previous):
    site = stack.enter_context(contextlib.closing(Site(tmp_path, 3, program=previous)))
    site.cluster.settings["program"] = None
    site.nodes[0].stop()
    site.cluster.bring_back(0)
    site.cluster.await_ready()
    crew = stack.enter_context(contextlib.closing(Crew(site.nodes)))
    worker = opened(site.nodes[0], V5, "worker", **persistent(V5))[0]
    worker.subscribe(crew.filter, 2)
    crew.publish(1, qos=2)
    packet_id = worker.expect_message(acknowledge=False).pid
    worker.send(ack(PUBREC, packet_id))
    for place in (1, 0, 2, 0):
        assert worker.expect(PUBREL).pid == packet_id
        worker.close()
        worker = opened(site.nodes[place], V5, "worker", **persistent(V5))[0]
    worker.send(ack(PUBCOMP, worker.expect(PUBREL).pid))
    (number,) = crew.publish(1, qos=2)
    assert int(worker.expect_message().payload) == number


def work_off(site, crews, source, qos):
    for crew in crews:
        for _ in site.nodes:
            crew.hire(qos=qos)
        crew.await_done(source.accepted, 30)
        assert_in_order(crew, source.accepted)
        assert len(crew.done) == len(source.accepted)
