# SPDX-License-Identifier: Apache-2.0
"""A declared group that leaves the settings takes nothing more, refuses nobody, and keeps its backlog."""

from pathlib import Path

import pytest
import yaml

from harness import Deadline
from harness.backup import Operator, corqtt, url
from harness.ctl import Ctl
from harness.servers.redis import store_flags
from harness.sessions import await_adoption
from harness.site import dropped
from harness.traffic.crew import HANGS, Crew
from harness.wire import opened

WORKERS = {"group": "workers", "filter": "jobs/#"}
JOBS, PROBE = 60, -1
NO_MATCHING_SUBSCRIBERS = 0x10


@pytest.fixture(params=[1, pytest.param(3, marks=pytest.mark.full)], ids=["one-node", "three-nodes"])
def node_count(request):
    return request.param


def await_no_subscriber(nodes):
    """A start has the group in the routes for a moment, so it may take some of the probes."""
    for node in nodes:
        publisher, deadline = opened(node)[0], Deadline("the group takes no messages")
        while publisher.publish("jobs/probe", b"%d" % PROBE, qos=1).reason != NO_MATCHING_SUBSCRIBERS:
            deadline.pause()


@pytest.fixture
def renamed(own_site, closing, tmp_path):
    """A site whose group got its jobs, and then another name. It also has a `crew`, a `ctl`, and the list `declared`."""
    operator, declared = Operator(tmp_path), [WORKERS]
    site = own_site({"mqtt": {"shared": {"declared": declared}}, **operator.settings}, is_hasty=True)
    site.declared, site.crew = declared, closing(Crew(site.nodes, root="jobs"))
    site.ctl = lambda: Ctl(tmp_path, url(site.nodes[0]), "--token-file", operator.token_file)
    site.crew.publish(JOBS)
    declared[:] = [{"group": "others", "filter": "other/#"}]
    site.restart("stop")
    await_no_subscriber(site.nodes)
    return site


def assert_done_once(crew, count):
    """A new worker gets the first `count` jobs, and no others."""
    crew.hire(clean=True, node=crew.nodes[0])
    crew.await_done(range(count))
    assert sorted(number for number in crew.done if number != PROBE) == list(range(count))


def backlog(site):
    return sum(group["backlog"] for group in site.ctl().json("groups") if group["group"] == "workers")


def test_its_backlog_outlasts_a_crash_and_members_take_it_bit_by_bit(renamed):
    renamed.restart("kill")
    await_no_subscriber(renamed.nodes)
    crew, kept = renamed.crew, backlog(renamed)
    crew.publish(JOBS)
    assert not crew.refused
    assert backlog(renamed) == kept >= JOBS
    worker = crew.hire(HANGS, clean=True)
    crew.until(lambda: worker.held, "the worker has jobs")
    worker.disconnect()
    await_no_subscriber(renamed.nodes)
    assert_done_once(crew, JOBS)
    assert dropped(renamed.nodes, "group-deserted") == 0


def test_it_goes_on_when_it_is_declared_again(renamed):
    renamed.declared[:] = [WORKERS]
    renamed.restart("kill")
    renamed.crew.publish(JOBS)
    assert_done_once(renamed.crew, 2 * JOBS)


def test_an_operator_purges_it(renamed):
    kept = backlog(renamed)
    assert kept >= JOBS
    assert renamed.ctl().json("groups", "workers", "--purge", "--yes") == {"purged": kept, "missing_nodes": []}
    assert backlog(renamed) == 0


@pytest.mark.full
@pytest.mark.parametrize("node_count", [3])
@pytest.mark.parametrize("how", ["adopted", "handed-over"])
def test_its_backlog_outlasts_its_node(renamed, how):
    renamed.cluster.await_copies()
    if how == "adopted":
        renamed.nodes[2].kill()
        await_adoption(renamed.cluster, 2)
    else:
        renamed.nodes[2].stop()
        renamed.blocks["leave"] = "leave"
        renamed.nodes[2] = renamed.cluster.spawn(2)
        renamed.cluster.await_ready()
        await_no_subscriber(renamed.nodes)
        renamed.nodes[2].stop()
    await_no_subscriber(renamed.nodes[:2])
    assert_done_once(renamed.crew, JOBS)


def start_on(dump, spawn, tmp_path, **settings):
    flags = store_flags("fjall", tmp_path)
    if dump:
        corqtt("store", "load", "-", *flags, stdin=Path(__file__).with_name(dump).read_bytes())
    return spawn(arguments=flags, shards=1, level="info", conf=yaml.safe_dump(settings))


def assert_kept(node, closing):
    """Each dump has five jobs."""
    node.await_line("is no longer declared", "messages=5")
    await_no_subscriber([node])
    assert_done_once(closing(Crew([node], root="jobs")), 5)


def test_the_mark_of_format_1_is_read(spawn, closing, tmp_path):
    node = start_on("declared-format-1.dump", spawn, tmp_path)
    assert_kept(node, closing)


def test_the_segments_of_an_older_release_are_marked(spawn, closing, tmp_path):
    start_on("declared-unmarked.dump", spawn, tmp_path, mqtt={"shared": {"declared": [WORKERS]}}).stop()
    node = start_on(None, spawn, tmp_path)
    assert_kept(node, closing)
