# SPDX-License-Identifier: Apache-2.0
"""A few kills of the broker per store, at random instants and at each step; `scripts/crash.sh` does many."""

import os

import pytest

from durability.crash.crash import LONG_STEPS, STEPS, crash, crash_at_the_beginning

SEED = int(os.environ.get("CORQTT_CRASH_SEED", "20261126"))


@pytest.mark.parametrize("way", ("redb", "fjall", "redis"))
def test_nothing_acknowledged_is_lost_at_random_instants(way):
    result = crash(way, rounds=6, seed=SEED)
    assert result.acknowledged > 0
    assert result.is_clean(), vars(result)


@pytest.mark.parametrize(
    "way, step",
    [
        # CI's tier takes the engines in turn
        pytest.param(way, step, marks=[pytest.mark.full] * ((number + turn) % 2))
        for turn, way in enumerate(("redb", "fjall"))
        for number, step in enumerate(STEPS)
    ],
)
def test_nothing_acknowledged_is_lost_at_a_step(way, step):
    result = crash(way, rounds=4, seed=SEED, crash_at=step)
    assert result.is_clean(), vars(result)


@pytest.mark.full
@pytest.mark.parametrize("way, power", [("redb", "cut"), ("fjall", "cut"), ("redis", None)])
def test_nothing_acknowledged_is_lost_from_paged_queues(way, power):
    result = crash(way, rounds=6, seed=SEED, power=power, small_pages=True)
    assert result.acknowledged > 0
    assert result.is_clean(), vars(result)


@pytest.mark.parametrize("step", LONG_STEPS)
@pytest.mark.parametrize(
    "way, rounds, power",
    [
        ("fjall", 1, None),
        *(pytest.param(way, 4, "cut", marks=pytest.mark.full) for way in ("redb", "fjall")),
        pytest.param("redis", 4, None, marks=pytest.mark.full),
    ],
)
def test_long_work_goes_on_after_a_crash(way, rounds, power, step):
    result = crash(way, rounds=rounds, seed=SEED, crash_at=step, power=power)
    assert result.acknowledged > 0
    assert result.is_clean(), vars(result)


@pytest.mark.parametrize("way", ("redb", "fjall"))
def test_only_what_full_queues_refuse_may_be_missing(way):
    result = crash(way, rounds=6, seed=SEED, rejects=True)
    assert result.acknowledged > 0
    assert result.refused > 0
    assert result.is_clean(), vars(result)


@pytest.mark.parametrize("way", ("redb", "fjall"))
def test_nothing_acknowledged_is_lost_in_a_power_cut(way):
    result = crash(way, rounds=8, seed=SEED, power="cut")
    assert result.dropped > 0
    assert result.is_clean(), vars(result)


@pytest.mark.parametrize("way", ("redb", "fjall"))
def test_a_crash_while_a_store_is_made_leaves_one_that_opens(way):
    assert crash_at_the_beginning(way, rounds=8, seed=SEED) == ""


@pytest.mark.parametrize("way", ("redb", "fjall"))
def test_a_sync_that_does_nothing_is_noticed(way):
    try:
        result = crash(way, rounds=6, seed=SEED, power="lies", drain_seconds=3)
    except AssertionError as wrong:
        assert "cannot be opened" in str(wrong)
    else:
        assert result.lost > 0 or result.sessions > 0


def test_what_is_lost_is_counted():
    """Memory keeps nothing, and the count says so."""
    result = crash("memory", rounds=2, seed=SEED, drain_seconds=3)
    assert result.lost > 0 or result.sessions > 0
