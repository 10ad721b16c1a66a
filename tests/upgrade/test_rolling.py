# SPDX-License-Identifier: Apache-2.0
"""A cluster of the latest release is upgraded to this build, one node at a time. CORQTT_PREVIOUS_BIN is the release's binary."""

import argparse
import os
from pathlib import Path

import pytest

from cluster import storm
from cluster.keeping import Plan, run


@pytest.fixture
def previous():
    return Path(os.environ["CORQTT_PREVIOUS_BIN"]).resolve()


@pytest.mark.parametrize("store", ("fjall", "redb", "redis"))
def test_nothing_acknowledged_is_lost(previous, store, tmp_path):
    figures, details = run(Plan("rolling-restart", margin=1.5, rate=20, store=store, previous=previous), parent=tmp_path)
    print(figures, details)
    assert figures["verdict"] == "ok", figures
    assert figures["acked"] > 0


def test_sessions_move_between_the_releases_and_the_level_decides_who_joins(previous):
    figures = list(storm.upgrade(argparse.Namespace(previous=previous)))
    print(*figures, sep="\n")
    assert [str(figure) for figure in figures if not figure.holds] == []
