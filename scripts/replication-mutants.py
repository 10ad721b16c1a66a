#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Breaks the safety rules of replicated stores, one at a time: the test of each rule has to fail.

    scripts/replication-mutants.py [--log=FILE] [NAME...]
    scripts/replication-mutants.py --seeds=N [NAME...]   a seed of `corqtt-simulation --copies` has to fail instead
    scripts/replication-mutants.py --check   only whether each line is where it was

A name begins with the number of its rule in docs/internals/replication.md, or with `death` for the rules of failover.md. Works on a
copy of the tree in target/mutants.
"""

import argparse
import re
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))
from mutants import NotJudged, broken, build, judge_all, run

GROUP = "cluster/src/replication/"
UNIT = GROUP + "tests.rs::"
DETECTOR = "cluster/src/core/detector.rs"
JUDGED = "cluster/src/core/detector/tests.rs::"
BROKERS = "tests/durability/cluster/test_replicas.py::"

# name: (file, what stands there once, what takes its place, the test)
MUTANTS = {
    "1-no-fence": (GROUP + "follower.rs", "placement.leader == sender", "sender > 0", UNIT + "with_a_link_to_one_voter"),
    "2-shorter-log-stays": (GROUP + "task.rs", "next.name(ahead)", "_ = ahead", UNIT + "with_the_shorter_log"),
    "3-log-not-synced": (
        GROUP + "log.rs",
        "Some((id, rows));\n        }\n        self.segments.sync()",
        "Some((id, rows));\n        }\n        Ok(())",
        UNIT + "survives_a_power_cut",
    ),
    "3-sealed-with-zeros": (GROUP + "segments.rs", "self.file.set_len(self.bytes)?;", "", UNIT + "only_the_last_segment"),
    "4-old-vote-resumed": (
        GROUP + "task.rs",
        "metrics.state.is_leader()",
        "metrics.state.is_leader() || replica.log().vote().is_some_and(|vote| vote.committed && vote.leader_id.node_id == id)",
        UNIT + "before_a_new_election",
    ),
    "5-any-entry-counts": (GROUP + "writer.rs", "log.id_at(id.index) == Some(id)", "true", UNIT + "waits_for_its_own_entry"),
    "5-replaced-entry-counts": (GROUP + "log.rs", " && self.replaced_rows() != Some(id)", "", UNIT + "replaced_and_then_purged"),
    "6-full-is-fatal": (GROUP + "follower.rs", "StorageFull | QuotaExceeded", "QuotaExceeded", UNIT + "followers_without_room"),
    "7-removed-early": (
        "cluster/src/core/replacement.rs",
        "tables.awaits_adoption(row.node)",
        "tables.applied() == 0",
        BROKERS + "test_an_empty_node_replaces",
    ),
    "7-empty-voter": (
        GROUP + "supervisor.rs",
        "if is_new {",
        "if is_new || find_replica(&parent, id).is_none() {",
        UNIT + "a_voter_that_lost_its_copy",
    ),
    "8-purged-before-sync": (GROUP + "task.rs", "replica.source().synced().min(needed)", "needed", UNIT + "the_log_is_purged"),
    "8-purged-while-needed": (GROUP + "task.rs", "synced().min(needed)", "synced()", UNIT + "the_log_is_kept"),
    "9-retained-replaced": (
        "src/store/src/replicated/start.rs",
        "if files().exists(&own) {",
        "if files().exists(&stale) {",
        BROKERS + "test_an_adopted_node_gets_its_store_back and redb",
    ),
    "10-other-history": (GROUP + "follower.rs", "leader.lacks(own)", "leader.lacks(own) && false", UNIT + "a_newer_disk_image"),
    "death-within-lease": (DETECTOR, "if !may_hold_lease =>", "if !may_hold_lease || term > 0 =>", JUDGED + "waits_for_the_end"),
    "death-within-former-lease": (
        DETECTOR,
        "granted_at.map_or(since, |at| at.max(since))",
        "granted_at.unwrap_or(since)",
        JUDGED + "a_new_leader_waits",
    ),
    "death-races-grant": (DETECTOR, "!tenure.refused.contains_key(&node)", "tenure.term > 0", JUDGED + "gets_no_lease_until"),
    "death-of-unlinked-with-lease": (DETECTOR, "if is_granted {", "if is_granted && is_linked {", JUDGED + "goes_on_asking"),
    "death-by-old-proof": (DETECTOR, "boot >= member.boot &&", "boot.0 > 0 &&", JUDGED + "proof_of_a_crash"),
    "death-repeated": (
        "cluster/src/machine/mod.rs",
        "if !self.is_running(node, incarnation) {",
        "if index == 0 {",
        "cluster/src/machine/tests/failures.rs::its_repeat_spares",
    ),
}


def simulate(seeds: int) -> tuple[bool, str]:
    """Whether all seeds passed, and what the first that did not has found."""
    program = build("corqtt-simulation") / "corqtt-simulation"
    ended = subprocess.run([program, "--copies", "--fail-fast", "--seeds", str(seeds)], capture_output=True, text=True, check=False)
    if failed := re.search(r"^(seed \d+):.*\n  (.*)", ended.stdout, re.MULTILINE):
        return False, f"{failed[1]}: {failed[2]}"
    if ended.returncode:
        raise NotJudged(f"the run ended: {(ended.stdout + ended.stderr).strip().splitlines()[-2:]}")
    return True, f"{seeds} seeds passed"


def judge(name: str, asked: argparse.Namespace) -> tuple[bool, str]:
    *change, test = MUTANTS[name]
    with broken(name, *change):
        passed, last = simulate(asked.seeds) if asked.seeds else run(test, late=False)
    return passed, f"{name}\t{'SURVIVED' if passed else 'fails'}\t{last.strip('= ')}"


if __name__ == "__main__":
    options = [("--seeds", {"type": int, "default": 0, "help": "judge by the simulation, with at most so many seeds"})]
    judge_all(__doc__.splitlines()[0], MUTANTS, judge, "of the tests passed although their rule was broken", options)
