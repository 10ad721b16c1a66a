# SPDX-License-Identifier: Apache-2.0
"""A stored backlog of each format opens whole."""

import lzma
from pathlib import Path

import pytest

from groups.crew import Crew
from harness.backup import corqtt
from harness.redis import store_flags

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
