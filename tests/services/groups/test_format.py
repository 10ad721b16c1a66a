# SPDX-License-Identifier: Apache-2.0
"""A stored backlog of each format opens whole."""

import lzma
from pathlib import Path

import pytest

from harness.backup import corqtt
from harness.servers.redis import store_flags
from harness.traffic.crew import HANGS, Crew
from harness.waiting import until
from services.groups.test_failures import SOURCE, Start, letters, said
from services.groups.test_operators import WORKERS, numbers, start

__all__ = ["start"]

# The jobs in the dump, by the kind of their segment. Those of `main` have QoS 2.
DECLINED, HEAD, INHERITED, MAIN = range(3), range(3, 7), range(7, 103), range(103, 203)


@pytest.mark.parametrize("store", ["fjall", pytest.param("redb", marks=pytest.mark.full)])
def test_the_segments_of_format_1_are_served_in_the_order_of_their_kinds(spawn, closing, tmp_path, store):
    flags = store_flags(store, tmp_path)
    corqtt("store", "load", "-", *flags, stdin=lzma.decompress(Path(__file__).with_name("segments-format-1.xz").read_bytes()))
    crew = closing(Crew([spawn(arguments=flags, shards=1)], root="jobs"))
    crew.hire(qos=1)
    crew.await_done([*DECLINED, *HEAD, *INHERITED, *MAIN])
    assert len(crew.done) == MAIN.stop
    assert [number for number in crew.done if number not in DECLINED] == [*HEAD, *INHERITED, *MAIN]


@pytest.mark.parametrize("node_count", [1])
def test_the_jobs_of_format_2_keep_their_order_their_attempts_and_their_letters(start: Start, closing, tmp_path):
    """On `jobs/job`, job 0 is a dead letter, job 1 has failed three times, and the rest are wrapped in their home. The jobs on
    `moves/job` are in intent records, on their way to the segment that their labels name."""
    dump = lzma.decompress(Path(__file__).with_name("jobs-format-2.xz").read_bytes())
    (tmp_path / "site/0").mkdir(parents=True)
    corqtt("store", "load", "-", *store_flags("fjall", tmp_path / "site/0/store"), stdin=dump)
    site = start({"strategy": "sticky", "declared": [WORKERS, {"group": "workers", "filter": "moves/#"}]})
    moves = closing(Crew(site.nodes, root="moves"))
    moves.hire()
    moves.await_done(range(10))
    assert moves.done == list(range(10))

    (letter,) = letters(site, 1)
    assert (numbers([letter]), letter["topic"], letter["client_id"]) == ([0], "jobs/job", "picky")
    crew = site.crew
    victim = crew.hire(HANGS, clean=True)
    crew.until(lambda: victim.held == [1], "the job that has failed is given out alone")
    victim.drop()
    until(lambda: said(site, "status"), lambda text: "attempt 4" in text, "the attempts are counted on")
    site.ctl.run("dead-letters", SOURCE, "--resend")
    crew.hire()
    crew.await_done(range(30))
    assert crew.done == [*range(1, 30), 0]


def test_a_home_of_format_2_opens_whole(spawn, closing, tmp_path):
    """Two publishers have taken turns with the jobs 1 to 30."""
    flags = store_flags("fjall", tmp_path)
    corqtt("store", "load", "-", *flags, stdin=lzma.decompress(Path(__file__).with_name("home-format-2.xz").read_bytes()))
    crew = closing(Crew([spawn(conf="mqtt: {shared: {strategy: hash-client}}", arguments=flags, shards=1)], root="jobs"))
    crew.hire()
    crew.await_done(range(1, 31))
    assert sorted(crew.done, key=lambda number: number % 2) == [*range(2, 31, 2), *range(1, 31, 2)]


@pytest.mark.parametrize("node_count", [1])
def test_the_declined_jobs_of_format_3_open_whole(start: Start, tmp_path):
    dump = lzma.decompress(Path(__file__).with_name("jobs-format-3.xz").read_bytes())
    (tmp_path / "site/0").mkdir(parents=True)
    corqtt("store", "load", "-", *store_flags("fjall", tmp_path / "site/0/store"), stdin=dump)
    crew = start({"declared": [WORKERS]}).crew
    crew.hire()
    crew.await_done(range(2))
