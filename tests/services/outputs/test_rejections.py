# SPDX-License-Identifier: Apache-2.0
"""The one rule of blame, for each kind of output: a refused message is set aside at once, and a receiver that refused all heals."""

import functools
import itertools

import pytest

from harness.outputs.cases import KINDS
from harness.outputs.refusing import BAD, GOOD, LIMIT
from harness.problems import LETTERS

# the size of the site, and what befalls the node with the queue while the receiver refuses
FATES = [(1, "calm"), (3, "calm"), (1, "kill"), (3, "kill"), (3, "lost")]
TABLE = pytest.mark.parametrize(
    ("kind", "size", "fate"),
    [pytest.param(kind, *fate, marks=[pytest.mark.full] * (fate != FATES[0])) for kind, fate in itertools.product(KINDS, FATES)],
)


@pytest.fixture
def output(kind, new_refusing):
    return new_refusing(kind)


def letter_count(site):
    return sum(node.metric("corqtt_dead_letters") for node in site.living)


def deliver(site, output, fate):
    """Gives the receiver the backlog. The fate strikes at the first dead letter."""
    place = site.holder(output)
    output.open(site)
    site.until(lambda: letter_count(site), "a message is set aside")
    if fate == "kill":
        site.nodes[place].kill()
        site.start(place)
    elif fate == "lost":
        site.lose(place)


def verify(site, output, fate, good, bad):
    received = output.await_keys(good)
    assert set(received) == set(good)
    if fate == "calm" or output.is_exactly_once:
        assert len(received) == len(good)
    site.until(lambda: site.total(output, "count") == 0, "the queue is empty")
    site.until(lambda: output.letters(site) == set(bad), "just the bad messages are dead letters")
    assert fate != "calm" or not bad or site.until(lambda: letter_count(site) == len(bad), "each is one dead letter")
    return received


@TABLE
@pytest.mark.parametrize("count", [300, pytest.param(20_000, marks=pytest.mark.full)])
def test_the_messages_behind_a_run_of_bad_ones_arrive(new_site, output, size, fate, count):
    site = new_site(size, output)
    bad, good = site.publish(count, size=BAD), site.publish(110, size=GOOD)
    deliver(site, output, fate)
    output.verify_order(verify(site, output, fate, good, bad))


@TABLE
def test_scattered_bad_messages_cost_only_themselves(new_site, output, size, fate):
    site, good, bad = new_site(size, output), [], []
    for _ in range(5 if fate == "calm" else 50):
        bad += site.publish(1, size=BAD)
        good += site.publish(99, size=GOOD)
    deliver(site, output, fate)
    output.verify_order(verify(site, output, fate, good, bad))


def resend_jobs(site, group, refused):
    """An accepted job brings no other back. Returns that job."""
    later = site.publish(1, site.nodes.index(site.living[0]), name="later", size=GOOD)
    group.await_keys(later)
    site.until(lambda: site.total(group, "count") == 0, "the queue is empty")
    site.until(lambda: group.letters(site) | set(group.received()) >= set(refused), "each job is done or set aside")
    answers = []
    for of in site.api().get(LETTERS):
        resend = functools.partial(site.api().post, f"{LETTERS}/resend", source=of["source"], node=of["node"])
        answers.append(resend())
        # a request sends for some seconds at most
        while "resume" in answers[-1]:
            answers.append(resend(resume=answers[-1]["resume"]))
    assert sum(answer["sent"] for answer in answers) > 0
    return later


@TABLE
def test_a_receiver_that_has_refused_everything_gets_it_all_and_only_a_group_needs_a_command(new_site, kind, output, size, fate):
    output.take(0)
    site = new_site(size, output)
    good = site.publish(100 if fate == "calm" else 2000, size=GOOD)
    deliver(site, output, fate)
    # after a crash, the receiver heals while the queue still has messages that are dead letters already
    if fate == "calm":
        site.until(lambda: output.letters(site) == set(good), "all are set aside")
    output.take(LIMIT)
    if kind == "group":
        good += resend_jobs(site, output, good)
    verify(site, output, fate, good, bad=[])


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "group"])
def test_a_refused_message_waits_in_its_queue_while_the_dead_letters_have_no_room(new_site, output):
    site = new_site(1, output, blocks={"mqtt": {"limits": {"queued-bytes": 400_000}}})
    bad = site.publish(110, size=BAD)
    deliver(site, output, "calm")
    site.until(lambda: site.says("a refused message waits"), "status says why the queue waits")
    assert 0 < letter_count(site) < len(bad)
    output.take(10 * BAD)
    verify(site, output, "calm", good=bad, bad=[])
