# SPDX-License-Identifier: Apache-2.0
"""Each kind of backlog and of dead letter outlasts an upgrade from the latest release, whose binary is CORQTT_PREVIOUS_BIN."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from harness import Deadline
from harness.outputs.cases import KINDS
from harness.outputs.letters import Picky
from harness.outputs.refusing import BAD, GOOD
from harness.releases.old_files import await_no_old_files, old_files
from harness.releases.upgrade import await_new_level
from harness.sessions import ADOPTION_SECONDS

pytestmark = pytest.mark.full

COUNT = 50


@pytest.fixture
def picky(stack):
    return stack.enter_context(Picky())


@pytest.fixture
def webhook(new_output):
    """Its receiver notes each attempt, and takes nothing before `verify`."""
    output = new_output("webhook")
    output.receiver.answer = lambda _request: 503
    output.receiver.open()
    return output


@pytest.fixture
def release(previous):
    return previous


@pytest.fixture
def site(new_site, new_output, webhook, picky, release):
    """Three nodes of the release. Each has a backlog for every kind of output, dead letters and waiting events."""
    found = new_site(3, webhook, picky, *(new_output(kind) for kind in KINDS if kind != "webhook"), program=release)
    picky.set_aside(found, found.places)
    found.publish_everywhere(COUNT)
    return found


def replace(site, place, program=None):
    """As the manual upgrades a node."""
    site.nodes[place].stop()
    site.program = program
    site.start(place)
    if len(site.living) == site.size:
        site.cluster.await_copies(place, ADOPTION_SECONDS)


def verify(site, webhook):
    webhook.receiver.close()
    webhook.receiver.answer = lambda _request: 200
    for output in site.outputs:
        output.open(site)
    for output in site.outputs:
        output.verify(site)
    webhook.verify_ids()


def test_each_backlog_outlasts_a_rolling_upgrade(site, webhook):
    for place in site.places:
        replace(site, place)
        site.publish_everywhere(COUNT)
    await_new_level(site.cluster)
    site.lose(0)
    verify(site, webhook)


@pytest.mark.timeout(600)
def test_each_kind_of_dead_letter_outlasts_a_rolling_upgrade_under_load_and_no_row_is_written_twice(
    new_site, new_refusing, previous
):
    site, bad = new_site(3, *map(new_refusing, KINDS), program=previous), []

    def set_aside():
        bad.extend(key for place in site.places for key in site.publish(1, place, size=BAD))

        def has_letters(output):
            # the release makes a dead letter only while other messages succeed
            site.publish_everywhere(1, size=GOOD)
            return output.letters(site) == set(bad)

        for output in site.outputs:
            site.until(partial(has_letters, output), f"{output.name} has set the bad messages aside")

    for output in site.outputs:
        output.open(site)
    set_aside()
    for place in site.places:
        with ThreadPoolExecutor() as pool:
            replacing = pool.submit(replace, site, place)
            while not replacing.done():
                site.publish(5, (place + 1) % site.size, size=GOOD)
        replacing.result()
        set_aside()
    await_new_level(site.cluster)
    for output in site.outputs:
        assert set(output.await_keys(set(site.acknowledged) - set(bad))).isdisjoint(bad)
        output.take(10 * BAD)
        site.ctl().run("dead-letters", output.source, "--resend")
        received = output.await_keys(site.acknowledged)
        assert not output.is_exactly_once or sorted(received) == sorted(site.acknowledged)
        site.until(lambda output=output: not output.letters(site), "its dead letters are gone")


def test_a_node_of_the_release_leaves_and_hands_its_backlogs_to_upgraded_nodes(site, webhook):
    for place in (0, 1):
        replace(site, place)
    site.publish_everywhere(COUNT)
    site.ctl().run("remove", "node3", "--yes")
    assert site.nodes[2].wait() == 0
    site.publish_everywhere(COUNT)
    verify(site, webhook)


def lose_the_first_upgraded_node(site):
    site.publish_everywhere(COUNT)
    site.lose(0)
    site.publish_everywhere(COUNT)


def test_an_upgraded_node_dies_while_a_node_of_the_release_remains(site, webhook):
    for place in (0, 1):
        replace(site, place)
    lose_the_first_upgraded_node(site)
    verify(site, webhook)


def test_the_spools_that_a_node_of_the_release_adopts_are_delivered_whole_and_in_order(site, webhook):
    replace(site, 0)
    # each start adds a spool to every lane, and their order has to hold too
    for _ in range(2):
        site.publish(COUNT)
        replace(site, 0)
    lose_the_first_upgraded_node(site)
    site.asked = site.nodes[1]
    verify(site, webhook)


def test_the_only_upgraded_node_leaves_and_hands_its_backlogs_to_nodes_of_the_release(site, webhook):
    replace(site, 2)
    site.publish_everywhere(COUNT)
    site.ctl().run("remove", "node3", "--yes")
    assert site.nodes[2].wait() == 0
    verify(site, webhook)


class TestOlderRelease:
    @pytest.fixture
    def release(self, older):
        return older

    def test_each_backlog_outlasts_an_upgrade_of_all_nodes_at_once(self, site, webhook):
        for node in site.nodes:
            node.terminate()
        assert [node.wait() for node in site.nodes] == [0] * 3
        site.program = None
        site.start(*site.places)
        await_no_old_files(site.directory)
        site.publish_everywhere(COUNT)
        verify(site, webhook)


@pytest.mark.parametrize("kind", ["webhook", "kafka"])
def test_kills_amid_a_long_migration_lose_nothing(new_site, new_output, older, kind):
    """The older release has kept its backlogs in files."""
    site = new_site(1, output := new_output(kind), program=older)
    site.publish(3000, size=10_000)
    site.nodes[0].stop()
    site.program, stored = None, 0
    for _ in range(3):
        site.start(0)
        # without a pause, since a page takes milliseconds
        deadline, before = Deadline("the migration goes on"), stored
        while (stored := output.metric(site.nodes[0], "bytes")) <= before:
            deadline.left()
        site.kill()
        assert old_files(site.directory), "the kill came too late"
    site.start(0)
    site.publish(COUNT)
    output.open(site)
    received = output.await_keys(site.acknowledged)
    assert list(dict.fromkeys(received)) == site.acknowledged
    await_no_old_files(site.directory)
    if kind == "webhook":
        output.verify_ids()
