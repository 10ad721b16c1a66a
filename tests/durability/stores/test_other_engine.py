# SPDX-License-Identifier: Apache-2.0
"""A broker does not start empty beside a store of the other embedded engine."""

import os

import pytest

from harness import V5
from harness.backup import corqtt
from harness.broker import ExitedAtStart
from harness.cluster import running
from harness.command_line import check
from harness.sessions import resumed, sleeper

pytestmark = pytest.mark.skipif(bool(os.environ.get("CORQTT_TEST_DOUBLES")), reason="the doubles keep nothing")


@pytest.mark.parametrize(("way", "other"), [("fjall", "redb"), pytest.param("redb", "fjall", marks=pytest.mark.full)])
def test_a_trial_of_the_other_engine_hides_no_data(spawn, tmp_path, monkeypatch, way, other):
    monkeypatch.delenv("CORQTT_STORAGE_WAY", raising=False)
    path = f"--storage-path={tmp_path / 'store'}"

    def assert_refused(words, *flags):
        with pytest.raises(ExitedAtStart, match=words):
            spawn(arguments=[path, *flags])
        status, report = check(tmp_path, path, *flags)
        assert (status, words in report) == (1, True), report

    name = sleeper(broker := spawn(arguments=[path, f"--storage-way={way}"]), "t")
    broker.stop()
    assert_refused(f"would start empty beside it; name --storage-way={way}", f"--storage-way={other}")
    resumed(broker := spawn(arguments=[path]), V5, name).close()
    broker.stop()

    (dump := tmp_path / "dump").write_bytes(corqtt("store", "dump", path))
    corqtt("store", "load", dump, path, f"--storage-way={other}")
    assert_refused("both a fjall and a redb store; name the one with your data in --storage-way")
    resumed(spawn(arguments=[path, f"--storage-way={other}"]), V5, name).close()


@pytest.mark.full
def test_a_node_does_not_start_on_the_other_engine_and_keeps_its_sessions(tmp_path):
    with running(tmp_path, store="redb") as cluster:
        name = sleeper(cluster.nodes[2], "t")
        cluster.nodes[2].stop()
        cluster.store = "fjall"
        with pytest.raises(ExitedAtStart, match="would start empty beside it"):
            cluster.spawn(2)
        cluster.store = "redb"
        cluster.bring_back(2)
        resumed(cluster.nodes[2], V5, name).close()
