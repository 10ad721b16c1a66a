#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Breaks the lines that enforce statements of the specification, one at a time, and runs the test that the table names
for each: it has to fail. Twenty covered statements are drawn by seed; each has its mutant below.

    scripts/mutants.py [--log=FILE] [NAME...]
    scripts/mutants.py --check              only whether each line is where it was

Prints a line per statement. The exit status is 1 if a test passed although its line was broken, or could not be judged. It
works on a copy of the tree in target/mutants, needs scripts/test.sh to have set up the Python packages, and takes some
fifteen minutes.
"""

import argparse
import os
import random
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
OUTER_TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
COPY = OUTER_TARGET / "mutants/tree"
TARGET = COPY.parent / "target"
CARGO = (ROOT / "scripts/cargo-flags").read_text().split()
# The large crates that mutants change, or that are built again after them. A small codegen unit is soon compiled anew.
INCREMENTAL = ("cluster", "node", "settings", "shards", "simulation", "store")
TABLE = ROOT / "tests/protocol/specification/statements.tsv"
SEED, COUNT = 20261126, 20
# covered since the twenty were drawn: with them others would have been
LATER = {("5.0", "MQTT-3.1.3-8"), ("5.0", "MQTT-3.2.2-19"), ("5.0", "MQTT-3.14.2-3")}

CODEC, SESSION = "shards/codec/src/", "shards/session/src/"
INVALID = f"{CODEC}tests/codec.rs::invalid_bytes_are_refused_with_their_reason"
FORBIDDEN = "tests/protocol/wire/test_forbidden.py"

# statement: (file, what stands there once, what takes its place, the test)
MUTANTS = {
    "MQTT-3.1.2-13": (CODEC + "decode.rs", "(will_retain || will_qos != QoS::AtMostOnce)", "will_retain", INVALID),
    "MQTT-3.1.3-4": (
        CODEC + "decode.rs",
        "connect.client_id = reader.string()?;",
        'connect.client_id = std::str::from_utf8(reader.binary()?).unwrap_or("x");',
        INVALID,
    ),
    "MQTT-3.10.3-1": (
        CODEC + "decode.rs",
        "            // [MQTT-3.10.3-1] [MQTT5-3.10.3-1]\n            check_filter(reader.string()?)?;",
        "            reader.binary()?;",
        INVALID,
    ),
    "MQTT-3.14.4-3": (
        SESSION + "session.rs",
        "        if !keep_will {",
        "        if !keep_will && self.session_expiry_secs == 1 {",
        f"{SESSION}tests/lifetime.rs::a_normal_disconnect_drops_the_will",
    ),
    "MQTT-4.6.0-2": (
        SESSION + "inbound.rs",
        "if pending == 0 && self.acks.publishes.is_empty() {",
        "if pending == 0 {",
        f"{SESSION}tests/publishes.rs::acknowledgements_leave_in_the_order_of_their_packets",
    ),
    "MQTT-4.7.3-3": (
        CODEC + "topic.rs",
        "name.is_empty() || name.len() > TOPIC_BYTES_MAX || has_special",
        "name.is_empty() || has_special",
        f"{CODEC}tests/topic.rs::names_are_not_empty_and_free_of_wildcards_and_nul",
    ),
    "MQTT5-3.1.2-1": (CODEC + "decode.rs", '(b"MQTT", 5) =>', "(_, 5) =>", INVALID),
    "MQTT5-3.1.2-10": (
        SESSION + "session.rs",
        "        if delay_secs == 0 {\n            return Closed {\n                will: self.will.take(),",
        "        if delay_secs == 0 {\n            return Closed {\n                will: self.will.clone(),",
        f"{SESSION}tests/lifetime.rs::a_will_without_delay_is_published_when_the_connection_ends",
    ),
    "MQTT5-3.1.2-25": (
        SESSION + "deliver/inflight.rs",
        "        } else {\n            self.withdraw_flight(id);\n            self.note_dequeued(seq);\n        }\n        Some(false)",
        "        }\n        Some(false)",
        f"{SESSION}tests/resume.rs::a_message_too_large_for_the_new_connection_is_as_if_completed",
    ),
    "MQTT5-3.1.2-9": (CODEC + "decode.rs", "    if has_will {", "    if has_will && !reader.is_empty() {", INVALID),
    "MQTT5-3.14.0-1": (
        "shards/src/flows/net/close.rs",
        "not before CONNACK\n            && was_live",
        "not before CONNACK",
        "tests/protocol/wire/test_connect.py::test_malformed_connect_is_closed_and_before_5_without_connack",
    ),
    "MQTT5-3.2.2-17": (
        SESSION + "inbound.rs",
        "if alias == 0 || alias > limits.topic_alias_maximum {",
        "if alias == 0 {",
        FORBIDDEN + "::test_alias_above_the_brokers_maximum",
    ),
    "MQTT5-3.3.1-3": (
        SESSION + "outgoing.rs",
        "redeliveries do not use this encoding\n        dup: false,",
        "redeliveries do not use this encoding\n        dup: true,",
        "tests/protocol/wire/test_delivery.py::test_dup_of_the_publisher_is_not_passed_on",
    ),
    "MQTT5-3.3.4-5": (
        "shards/src/flows/route/deliver.rs",
        "a copy of its own, with its own identifier\n        ids,",
        "a copy of its own, with its own identifier\n        ids: &ids[..0],",
        "tests/protocol/behaviour/test_shared.py::test_copies_of_several_subscriptions_have_an_identifier_each",
    ),
    "MQTT5-3.4.2-1": (
        CODEC + "decode.rs",
        "0 | 0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99\n            )",
        "0..=0xFF\n            )",
        INVALID,
    ),
    "MQTT5-4.12.1-2": (
        "shards/src/flows/access/auth_exchange.rs",
        'Verdict::Deny(reason) => return self.violation(slot, reason, refused),',
        "Verdict::Deny(reason) => return log::debug!(reason:% = reason; \"{refused}\"),",
        "tests/protocol/wire/test_auth.py::test_failed_reauthentication_ends_the_connection",
    ),
    "MQTT5-4.13.1-1": (
        "shards/src/flows/net/decode.rs",
        "Why::Malformed(error, detail));\n        self.connections.close_soon(slot, close);",
        "Why::Malformed(error, detail));\n        drop(close);",
        FORBIDDEN + "::test_forbidden_packet_ends_the_connection",
    ),
    "MQTT5-4.3.1-1": (
        SESSION + "deliver.rs",
        "let fields = PublishFields::first(qos, None, expiry_secs);",
        "let fields = PublishFields { dup: true, ..PublishFields::first(qos, None, expiry_secs) };",
        f"{SESSION}tests/delivery.rs::qos_0_has_no_packet_id_and_no_state",
    ),
    "MQTT5-4.3.2-4": (
        SESSION + "inbound.rs",
        "        } else {\n            PUBACK\n        };",
        "        } else {\n            PUBCOMP\n        };",
        "tests/protocol/wire/test_answers.py::test_publish_answers",
    ),
    "MQTT5-4.4.0-2": (
        SESSION + "deliver/inflight.rs",
        "                    drops.count(DropReason::RefusedByClient);\n                    self.finish(id);",
        "                    drops.count(DropReason::RefusedByClient);",
        f"{SESSION}tests/delivery.rs::an_error_of_the_client_ends_the_message",
    ),
}


def drawn():
    """The ids, and the tests that the table names for each."""
    lines = [line.rstrip("\n").split("\t") for line in TABLE.read_text().splitlines() if not line.startswith("#")]
    rows = [dict(zip(lines[0], line)) for line in lines[1:]]
    covered = [row for row in rows if row["reason"] == "-" and (row["version"], row["id"]) not in LATER]
    covered.sort(key=lambda row: (row["version"], row["id"]))
    for row in sorted(random.Random(SEED).sample(covered, COUNT), key=lambda row: (row["version"], row["id"])):
        name = row["id"] if row["version"] == "3.1.1" else row["id"].replace("MQTT-", "MQTT5-")
        yield name, row["test"].split(" ")


def copy():
    """The tree as git has it, so that what is broken here is broken nowhere else."""
    shutil.rmtree(COPY, ignore_errors=True)
    COPY.mkdir(parents=True)
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, check=True, capture_output=True, text=True).stdout
    for name in filter(None, listed.split("\0")):
        (COPY / name).parent.mkdir(parents=True, exist_ok=True)
        # with the time of now, or cargo would keep what it built of the last mutant
        shutil.copy(ROOT / name, COPY / name)


class NotJudged(Exception):
    """A mutant that says nothing, and why."""


def cargo(command, *flags):
    """Runs it on the copy."""
    # each mutant changes one line
    environment = {**os.environ, "CARGO_TARGET_DIR": str(TARGET), "CARGO_INCREMENTAL": "1"}
    units = [f"--config=profile.ci.package.corqtt-{name}.codegen-units=32" for name in INCREMENTAL]
    return subprocess.run(["cargo", command, "-q", *units, *flags], cwd=COPY, env=environment, capture_output=True, text=True)


def not_compiled(ended):
    errors = re.findall(r"^error.*$", ended.stderr, re.M)
    return NotJudged("it does not compile: " + (errors or [ended.stderr.strip()])[0])


def build(*programs):
    """The folder with these programs of the copy; with the broker, and that with doubles, if none are named."""
    named = [flag for program in programs or ("corqtt", "corqtt-doubles") for flag in ("--bin", program)]
    # With a test, the dependencies are those of scripts/test.sh. The simulation alone needs far fewer crates.
    ended = cargo("build", *CARGO, *named, *([] if programs == ("corqtt-simulation",) else ["--test", "tidy"]))
    if ended.returncode:
        raise not_compiled(ended)
    return TARGET / "ci"


def run(test, late):
    """Whether the test passed, and the last line that says so."""
    path, function = test.split("::")
    if path.endswith(".rs"):
        flags = [flag for flag in CARGO if flag != "--workspace"]
        ended = cargo("test", *flags, "-p", "corqtt-" + Path(path.partition("/src/")[0]).name, "--lib", function)
        lines = re.findall(r"^test result:.*$", ended.stdout, re.M)
        if not lines:
            raise not_compiled(ended)
        return ended.returncode == 0, lines[-1]
    built = build()
    environment = {**os.environ, "CORQTT_BIN": str(built / "corqtt"), "CORQTT_DOUBLES_BIN": str(built / "corqtt-doubles")}
    environment.update(CORQTT_TEST_SHARDS="1", CORQTT_TEST_RUNTIME="auto", CORQTT_TEST_DOUBLES="doubles" if late else "")
    environment.update(CORQTT_DOUBLES_SEED="1", TMPDIR=str(COPY.parent))
    python = OUTER_TARGET / "test-venv/bin/pytest"
    command = [python, "-c", "tests/pytest.ini", "--rootdir", "tests", "-qx", "--tb", "no", path, "-k", function]
    ended = subprocess.run(command, cwd=COPY, env=environment, capture_output=True, text=True)
    last = ended.stdout.strip().splitlines()[-1]
    if ended.returncode not in (0, 1):
        raise NotJudged(f"the tests did not run: {last}")
    return ended.returncode == 0, last


@contextmanager
def broken(name, file, old, new):
    """The copy with one place of it changed, as long as it lasts."""
    if wrong := misplaced(COPY, file, old):
        raise NotJudged(wrong)
    text = (COPY / file).read_text()
    (COPY / file).write_text(text.replace(old, new))
    try:
        yield
    finally:
        (COPY / file).write_text(text)


def misplaced(tree, file, old):
    """What is wrong with the place of a mutant, if anything."""
    count = (tree / file).read_text().count(old) if (tree / file).exists() else 0
    return "" if count == 1 else f"its line is {count} times in {file}"


def judge_all(description, mutants, judge, closing, options=()):
    """Runs `judge` on each name that the command line asks for; it answers whether the mutant survived, and a line about
    it. A mutant begins with its file and what stands there once. Ends the process."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("names", nargs="*", metavar="NAME", help="only these: " + ", ".join(mutants))
    parser.add_argument("--check", action="store_true", help="only look whether the line of each is there, once")
    parser.add_argument("--log", type=Path, help="write the lines there too")
    parser.add_argument("--share", default="1/1", metavar="K/N", help="only every Nth, from the Kth on")
    for flag, settings in options:
        parser.add_argument(flag, **settings)
    asked = parser.parse_args()
    if asked.check:
        wrong = [f"{name}: {fault}" for name, (file, old, *_) in mutants.items() if (fault := misplaced(ROOT, file, old))]
        print("\n".join(wrong) or f"{len(mutants)} mutants have their lines")
        sys.exit(bool(wrong))
    copy()
    survived = not_judged = 0
    share, shares = map(int, asked.share.split("/"))
    for name in list(mutants)[share - 1 :: shares]:
        if asked.names and name not in asked.names:
            continue
        try:
            passed, line = judge(name, asked)
            survived += passed
        except NotJudged as why:
            not_judged += 1
            line = f"{name}\tNOT JUDGED\t{why}"
        print(line, flush=True)
        if asked.log:
            with asked.log.open("a") as log:
                log.write(line + "\n")
    print(f"{survived} {closing}, {not_judged} could not be judged")
    sys.exit(survived + not_judged > 0)


def main():
    tests = dict(drawn())
    assert tests.keys() == MUTANTS.keys(), f"other statements are drawn: {sorted(tests.keys() ^ MUTANTS.keys())}"
    for name, (*_, test) in MUTANTS.items():
        assert test in tests[name], f"{name}: the table does not name {test}"

    def judge(name, _):
        file, old, new, test = MUTANTS[name]
        with broken(name, file, old, new):
            passed, last = run(test, late="test_auth" in test)
        verdict = "SURVIVED" if passed else "fails"
        return passed, f"{name}\t{file}\t{test.split('::')[1]}\t{verdict}\t{last.strip('= ')}"

    closing = "of the tests passed although their line was broken"
    judge_all(__doc__.splitlines()[0], MUTANTS, judge, closing)


if __name__ == "__main__":
    main()
