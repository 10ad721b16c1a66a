# SPDX-License-Identifier: Apache-2.0
"""Short soaks; `scripts/soak.sh` runs long ones."""

import itertools
import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from durability.soak.faults import FAULTS, Trait, fill_disk
from durability.soak.run import Plan, Soak
from durability.soak.schedule import rounds

# begins with a partition, power cuts, a lost disk and a hung one
DEFAULT_SEED = 5

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces and small disks need root")


def findings_of(plan, directory):
    soak = Soak(plan, directory)
    print(soak.run(), f"the schedule and the logs are in {directory}")
    return soak.findings


@needs_root
def test_a_soak_keeps_every_promise(tmp_path):
    findings = findings_of(Plan(seed=DEFAULT_SEED, seconds=45, has_long_faults=False), tmp_path)
    assert findings == []


@needs_root
@pytest.mark.full
def test_a_lost_disk_fails_a_soak_without_copies(tmp_path):
    findings = findings_of(Plan(seed=1, seconds=30, replicas=1, faults=("lose-disk",), patience=15), tmp_path)
    assert re.search(r"the session of \S+ is gone|lost at ", "\n".join(findings))
    assert "lose-disk begins" in (tmp_path / "schedule.txt").read_text()


@needs_root
@pytest.mark.full
def test_a_start_on_a_disk_without_room_loses_nothing(tmp_path, monkeypatch):
    soak = Soak(Plan(seed=1, seconds=15), tmp_path)

    def play(testbed, counts):
        testbed.until(lambda: any(each.acknowledged for each in soak.sources if each.name.startswith("acme")), "a tenant sends")
        node = testbed.members[0]
        with ThreadPoolExecutor(1) as pool:
            # the shortest period also takes what the broker frees
            filling = pool.submit(fill_disk, testbed, node, 15, SimpleNamespace(choice=min))
            testbed.until(lambda: "the store has no room" in node.log.read_text(errors="replace"), "the store is full")
            node.kill()
            # a start would free a reserve that the broker had not yet released, and run on that space
            for reserve in node.disk.rglob("RESERVE"):
                reserve.unlink()
            testbed.until(lambda: not shutil.disk_usage(node.disk).free, "the reserve is taken")
            node.start()
        filling.result()
        counts.update(["full-disk", "kill"])
        testbed.await_ready()

    monkeypatch.setattr("soak.schedule.play", play)
    report = soak.run()
    assert soak.findings == [], report
    assert "could not start on its full disk" in report


@needs_root
@pytest.mark.full
def test_a_node_that_exits_on_a_disk_without_room_loses_nothing(tmp_path, monkeypatch):
    soak = Soak(Plan(seed=1, seconds=20), tmp_path)

    def play(testbed, counts):
        testbed.await_complete()
        fill_disk(testbed, testbed.members[0], 30, SimpleNamespace(choice=min))
        counts.update(["full-disk"])
        testbed.await_ready()

    monkeypatch.setattr("soak.schedule.play", play)
    report = soak.run()
    assert soak.findings == [], report
    assert "exited because its disk took no write" in report


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_seed_gives_one_schedule_with_every_fault_and_one_destroyed_copy_at_a_time(nodes):
    plan = Plan(seed=1, seconds=0, nodes=nodes, previous="release")
    drawn = list(itertools.islice(rounds(plan), 60))
    assert drawn == list(itertools.islice(rounds(plan), 60))
    assert {strike.name for each in drawn for strike in each.strikes} == FAULTS.keys()
    assert sum(len(each.strikes) > 1 for each in drawn) > len(drawn) / 2
    assert max(sum(Trait.DESTROYS in strike.traits for strike in each.strikes) for each in drawn) == 1
