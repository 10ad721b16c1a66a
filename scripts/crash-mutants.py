#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Breaks each order of what is kept before what is sent, and what is synced, one at a time, and runs scripts/crash.sh: it
has to find that something acknowledged was lost, doubled, or is not there any more.

    scripts/crash-mutants.py [--log=FILE] [NAME...]
    scripts/crash-mutants.py --check        only whether each line is where it was

Works on a copy of the tree in target/mutants and takes some twenty minutes. The exit status is 1 if a broken broker passed,
or could not be judged.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))
from mutants import ROOT, NotJudged, broken, build, judge_all, run

SESSION = "shards/session/src/"

# name: (file, what stands there once, what takes its place, how scripts/crash.sh runs, what it has to count)
# Where kills under load rarely hit the instant, the last two are a test that has to fail, and None.
MUTANTS = {
    "acknowledged-before-kept": (
        "shards/src/flows/persist/commit.rs",
        "self.persistence.store_mut().put(batch),",
        "{ let token = batch.token; self.persistence.store_mut().put(batch); Some(token) }",
        "",
        "lost",
    ),
    "pubrec-before-its-record": (
        "shards/src/flows/mqtt/publish.rs",
        "let recorded = is_stored_session && qos == QoS::ExactlyOnce && !routed.refused;",
        "let recorded = false && is_stored_session;",
        "--crash-at=forward",
        "lost",
    ),
    "publish-before-its-packet-id": (
        SESSION + "deliver.rs",
        "            && !(self.durable && qos == QoS::ExactlyOnce)\n",
        "",
        "--crash-at=publish-sent",
        # or taken for the other message that had this packet id
        "doubled|lost",
    ),
    "pubrel-before-pubrec-is-kept": (
        SESSION + "deliver/inflight.rs",
        "Step::Published if self.durable => Step::Releasing,",
        "Step::Published if self.durable && self.queue_bytes == usize::MAX => Step::Releasing,",
        "--crash-at=pubcomp",
        "doubled",
    ),
    "packet-id-used-before-it-is-free": (
        SESSION + "deliver/inflight.rs",
        "            journal.after(Effect::Free(id));\n        }\n",
        "        }\n        self.outbound.remove(id);\n        self.next_packet_id = id;\n",
        "--crash-at=commit",
        "reused",
    ),
    "pubcomp-before-the-id-is-free": (
        SESSION + "inbound.rs",
        "                    journal.freed(id);\n                    pending = 1;",
        "                    journal.freed(id);",
        "",
        "lost",
    ),
    "connack-before-the-session": (
        "shards/src/flows/mqtt/accept.rs",
        "            self.persistence.wait(waiter);\n        }\n        let client_id = self.sessions[session].session.client_id();\n"
        "        let waits = is_stored || will_waits || self",
        "        }\n        let client_id = self.sessions[session].session.client_id();\n        let waits = self",
        "--crash-at=commit:5",
        "sessions",
    ),
    "connack-before-the-former-session-has-ended": (
        "shards/src/flows/mqtt/accept.rs",
        "let ended = self.persistence.is_ending(",
        "let ended = false && self.persistence.is_ending(",
        "tests/durability/crash/test_clean_start.py::test_a_clean_start_gets_no_connack",
        None,
    ),
    "suback-before-the-subscription": (
        "shards/src/flows/mqtt/subscribe.rs",
        "let stored = state.session.is_durable() && self.persistence.lags();",
        "let stored = false && state.session.is_durable();",
        "--crash-at=commit:10",
        "subscriptions",
    ),
    "forwarded-before-the-record": (
        "shards/src/flows/route/outbound.rs",
        "        qos == QoS::ExactlyOnce && self.has_stored_session(publisher)\n",
        "        false && self.has_stored_session(publisher)\n",
        "--crash-at=settled",
        "doubled",
    ),
    "effects-in-another-commit-than-their-mark": (
        "shards/src/flows/route/completion.rs",
        "        self.persistence.push(Op::Settled { id, shard });\n",
        "        let _ = (id, shard);\n",
        "--crash-at=settled",
        "doubled",
    ),
    "marked-before-kept": (
        "shards/src/flows/route/inbound.rs",
        "!self.persistence.has_store() || self.persistence.may_ack(from, upto, writes);",
        "true || self.persistence.may_ack(from, upto, writes);",
        "--crash-at=commit",
        "lost",
    ),
    "not-synced": (
        "src/store/src/fjall/mod.rs",
        "let mode = if durable {",
        "let mode = if false && durable {",
        "--store=fjall --power=cut",
        "lost",
    ),
    "name-not-synced": (
        "src/store/src/lib.rs",
        "    sync_names(&names)?;\n",
        "",
        # names are new once: with this seed the first cut takes them
        "--power=cut --seed=2",
        "sessions",
    ),
}


def main():
    def judge(name, asked):
        file, old, new, flags, counted = MUTANTS[name]
        with broken(name, file, old, new):
            if counted is None:
                survived, last = run(flags, late=False)
                return survived, f"{name}\t{'SURVIVED' if survived else 'found'}\t{last}"
            environment = {**os.environ, "CORQTT_BIN": str(build() / "corqtt")}
        store = [] if "--store" in flags else ["--store=redb"]
        # Most are found at once. Some need certain clients on one shard, and each new store spreads them differently.
        for rounds in (5, 10, 10, asked.rounds):
            command = [ROOT / "scripts/crash.sh", *store, f"--rounds={rounds}", "--seed=1", "--patience=5", *flags.split()]
            ended = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
            last = (ended.stdout.strip().splitlines() or [""])[-1]
            survived = last.startswith(("redb", "fjall")) and re.search(rf" ({counted}) [1-9]", last) is None
            if not survived:
                break
        if " hits 0 " in last:
            raise NotJudged("the broker never came to the step where it was to crash")
        if not last.startswith(("redb", "fjall")):
            # a broker that breaks its own rules, or those of MQTT, or that refuses what is left of its store ends the run
            broke = re.findall(r"^(?:AssertionError|.* ERROR the (?:\w+ )?store in ).*", ended.stderr, re.M)
            if not broke:
                raise NotJudged("the run ended: " + (ended.stderr.strip().splitlines() or [""])[-1])
            last = broke[0]
        return survived, f"{name}\t{'SURVIVED' if survived else 'found'}\t{last}"

    options = [("--rounds", {"type": int, "default": 60, "help": "kills of each (60)"})]
    judge_all(__doc__.splitlines()[0], MUTANTS, judge, "broken brokers passed", options)


if __name__ == "__main__":
    main()
