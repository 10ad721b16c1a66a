# SPDX-License-Identifier: Apache-2.0
"""Runs the tests and installs what they need.

Without arguments it runs the quick tier, which needs Rust, a C compiler and Python, and no root. It tests the broker of
`cargo build --release`, or with QUICK_PROFILE=ci that of the other tiers.

The other tiers also need Go, Node and git. They install missing Debian packages with apt-get, which needs root or sudo
without a password. Everything else goes into the target folder (CARGO_TARGET_DIR), including one log per job in
test-results/. The exit status is 0 if no test failed.
"""

import argparse
import fcntl
import os
import shutil
import sys

import machine
import tools
from gate import GATE
from gate_record import GateRecord
from parts import PARTS
from paths import CERTIFICATES, RESULTS, TARGET, TEMPORARY
from plan import plan
from report import Report
from scheduler import Scheduler
from stages import FULL_ONLY, STAGES
from tiers import Tier


def parse_arguments() -> argparse.Namespace:
    stages = [f"  {name:<14}{stage.__doc__}{' [full tier]' * (name in FULL_ONLY)}" for name, stage in STAGES.items()]
    parts = [f"  {name:<24}{', '.join(patterns)}" for name, patterns in PARTS.items()]
    gate = f"  {', '.join(GATE)}"
    parser = argparse.ArgumentParser(
        prog="scripts/test.sh",
        description=__doc__,
        epilog="\n".join(["stages:", *stages, "", "parts of the full tier:", *parts, "", "stages of the gate:", gate]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("stages", nargs="*", metavar="STAGE", help="run only these stages, by default in CI's tier")
    tiers = parser.add_mutually_exclusive_group()
    for tier, text in (
        (Tier.QUICK, "the quick tier, the default where no stage is named"),
        (Tier.CI, "CI's tier: the linters, and every suite at least once"),
        (Tier.REST, "CI's tier without the tests of the quick tier"),
        (Tier.FULL, "the full tier: more combinations and all stages; takes hours"),
        (Tier.GATE, "what a release must pass beside CI's tier, on the dist build; needs root"),
    ):
        tiers.add_argument(f"--{tier.name.lower()}", dest="tier", action="store_const", const=tier, help=text)
    parser.add_argument("--part", help="one part of the full tier")
    parser.add_argument("--list", action="store_true", help="print the jobs instead of running them")
    parser.add_argument("--no-build", action="store_true", help="test the binaries and packages that are in the target folder")
    arguments = parser.parse_intermixed_args()
    known = GATE if arguments.tier is Tier.GATE else STAGES
    if unknown := [name for name in arguments.stages if name not in known]:
        parser.error(f"unknown stage {unknown[0]}; the stages are {', '.join(known)}")
    if arguments.part is not None:
        if arguments.part not in PARTS:
            parser.error(f"unknown part {arguments.part}; the parts are {', '.join(PARTS)}")
        if arguments.tier not in (None, Tier.FULL):
            parser.error("only the full tier has parts")
        arguments.tier = Tier.FULL
    arguments.tier = arguments.tier or (Tier.CI if arguments.stages else Tier.QUICK)
    if arguments.part is None:
        for name in arguments.stages:
            if not plan([name], arguments.tier, None, []):
                parser.error(f"the stage {name} has no job in this tier; leave the tier's option out")
    # Without root, the suites would skip much of what the gate is for, and pass.
    if arguments.tier is Tier.GATE and not arguments.list and (lacking := machine.without_root() or machine.without_git()):
        parser.error(f"the gate {lacking}")
    left_out = () if arguments.tier in (Tier.FULL, Tier.GATE) else FULL_ONLY
    arguments.stages = arguments.stages or [name for name in known if name not in left_out]
    return arguments


def prepare(tier: Tier) -> None:
    """Empties the folders of the last run, and sets the environment that all jobs share."""
    # The rest of CI's tier adds its logs to those of the quick tier, and a repeated stage of the gate to the others'.
    for folder in (TEMPORARY,) if tier in (Tier.REST, Tier.GATE) else (RESULTS, TEMPORARY):
        shutil.rmtree(folder, ignore_errors=True)
    RESULTS.mkdir(exist_ok=True)
    CERTIFICATES.mkdir(parents=True)
    os.environ.update(
        CARGO_TARGET_DIR=str(TARGET),
        CARGO_TERM_COLOR="never",
        CORQTT_STORAGE_WAY="memory",
        CORQTT_TEST_CERTIFICATES=str(CERTIFICATES),
        PATH=f"{TARGET}/tools/bin:{os.environ['PATH']}:/usr/sbin:/sbin",
        TMPDIR=str(TEMPORARY),
    )


def main() -> int:
    arguments = parse_arguments()
    builds = (tools.BROKER, tools.QUICK_BROKER, tools.PACKAGES)
    done = [job.name for job in builds] if arguments.no_build else []
    steps = plan(arguments.stages, arguments.tier, arguments.part, done)
    if not steps:
        print("These stages have no job in this part; --help lists the parts.", file=sys.stderr)
        return 2
    if arguments.list:
        for step in steps:
            print(f"{step.stage:<14}{step.job.load.name.lower():<12}{step.job.name}")
        return 0
    TARGET.mkdir(parents=True, exist_ok=True)
    with (TARGET / "test.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"Another test run is using {TARGET}. Wait for it, or set CARGO_TARGET_DIR.", file=sys.stderr)
            return 2
        prepare(arguments.tier)
        report, record = Report(), GateRecord() if arguments.tier is Tier.GATE else None
        if interrupted_by := Scheduler(steps, report).run():
            status = 128 + interrupted_by
        else:
            status = 0 if report.close() else 1
        if record:
            record.add(report.verdicts)
            print(f"\n{record.summary()}")
        return status


sys.exit(main())
