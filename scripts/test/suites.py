# SPDX-License-Identifier: Apache-2.0
"""One pass of a suite as a job, for each test runner, and how to count the tests in its output."""

import dataclasses
import os
import random
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import machine
import tools
from job import Counts, Job, Load, Package
from paths import MQTTJS, ROOT, SUITES, TARGET, VENV

DOUBLES_SEED = os.environ.get("CORQTT_DOUBLES_SEED") or str(random.randrange(1 << 15))


@dataclass(frozen=True)
class Variant:
    """How the broker runs in one pass. Tests about a particular store or transport choose their own."""

    shards: int = 2
    driver: str = "auto"
    store: str = "memory"
    transport: str = "tcp"
    # "ci", "release", "dist", or "doubles": the ci build whose auth, store and routes answer late and out of order.
    build: str = "ci"

    def __str__(self) -> str:
        words = (self.driver, self.store, self.transport, self.build)
        return "-".join([str(self.shards), *(word for word in words if word not in ("auto", "memory", "tcp", "ci"))])

    @property
    def binary(self) -> Job:
        return tools.PACKAGES if self.build == "dist" else tools.BROKER

    @property
    def env(self) -> dict[str, str | Path]:
        env: dict[str, str | Path] = {
            "CORQTT_BIN": TARGET / self.build / "corqtt",
            "CORQTT_DOUBLES_BIN": TARGET / "ci/corqtt-doubles",
            "CORQTT_STORAGE_WAY": self.store,
            "CORQTT_TEST_SHARDS": str(self.shards),
            "CORQTT_TEST_RUNTIME": self.driver,
            "CORQTT_TEST_TRANSPORT": self.transport,
            "CORQTT_TEST_DOUBLES": "",
        }
        if self.build == "doubles":
            env.update(CORQTT_BIN=env["CORQTT_DOUBLES_BIN"], CORQTT_TEST_DOUBLES="doubles", CORQTT_DOUBLES_SEED=DOUBLES_SEED)
        return env


def pytest(
    suite: str,
    variant: Variant,
    *,
    needs: Sequence[Job | Package] = (),
    load: Load = Load.SUITE,
    without: Sequence[str] = (),
    arguments: Sequence[str] = (),
    workers: int = 6,
    quick: str | None = None,
) -> Job:
    """The tests of a suite, except those with one of the markers in `without` (see tests/pytest.ini).

    `quick` selects those of the quick tier, as pytest's -k does; "" is all. They must need nothing of `needs`, and no doubles.
    """
    command = [VENV / "bin/pytest", "-c", "tests/pytest.ini", "--rootdir", "tests", SUITES[suite], *arguments]
    command += ["-q", "-n", str(workers), "--dist", "worksteal", "-r", "fEs", "--tb", "short", "--durations", "10"]
    if without:
        command += ["-m", " and ".join(f"not {marker}" for marker in without)]
    skip = machine.without_io_uring() if variant.driver == "glommio" else None
    needs = [variant.binary, tools.PYTHON, *needs]
    job = Job(f"{suite}-{variant}", command, load, needs, variant.env, count=count_pytest, skip=skip)
    if quick is None:
        return job
    # Without root, the usual memlock limit is too low for 32 shards on glommio. With "auto" such a broker takes epoll.
    may_fall_back = variant.driver == "glommio" and (skip or machine.without_root())
    env = dataclasses.replace(variant, driver="auto" if may_fall_back else variant.driver, build=tools.QUICK_PROFILE).env
    quick_needs = [tools.QUICK_BROKER, tools.QUICK_PYTHON]
    # pytest imports a file even if -k selects none of its tests, and the quick tier has only some of the Python packages.
    is_one_file = quick.endswith(".py") and " " not in quick
    selection = ["-o", f"python_files={quick}"] if is_one_file else ["-k", quick]
    return dataclasses.replace(
        job,
        quick=Job(f"{suite}-quick", [*command, *selection], load, quick_needs, env, count=count_pytest),
        rest=dataclasses.replace(job, command=[*command, "-k", f"not ({quick})"]) if quick else None,
    )


def mqtt_js(variant: Variant) -> Job:
    needs = [variant.binary, tools.NODE, tools.TEST_CERTIFICATES]
    command = ["node", "--test", "--test-reporter=spec"]
    return Job(f"mqttjs-{variant}", command, needs=needs, env=variant.env, cwd=MQTTJS, count=count_node)


def paho_go(variant: Variant) -> Job:
    command = ["go", "test", "-count=1", "-v", "./..."]
    needs = [variant.binary, tools.GO_MODULES]
    return Job(f"go-{variant}", command, needs=needs, env=variant.env, cwd=ROOT / "tests/clients/pahogo", count=count_go)


def simulate(name: str, seeds: int, *flags: str) -> Job:
    command = [TARGET / "ci/corqtt-simulation", *flags, "--seeds", str(seeds)]
    return Job(name, command, Load.BACKGROUND, [tools.BROKER], count=count_seeds)


def replay(seed: int, *flags: str) -> Job:
    command = [TARGET / "ci/corqtt-simulation", *flags, "--quiet", "--seed", str(seed)]
    return Job(f"simulation-seed-{seed}", command, Load.BACKGROUND, [tools.BROKER])


def total(pattern: str, text: str) -> int:
    """The sum of the numbers that the pattern's group matches."""
    return sum(map(int, re.findall(pattern, text, re.MULTILINE)))


def count_pytest(output: str) -> Counts:
    closing = "".join(re.findall(r"^\d+ \w+.* in [\d.]+s.*$", output, re.MULTILINE)[-1:])
    return Counts(
        total(r"(\d+) passed", closing),
        total(r"(\d+) (?:failed|error)", closing),
        total(r"(\d+) skipped", closing),
        re.findall(r"^SKIPPED \[\d+\] \S+ (.*)", output, re.MULTILINE),
    )


def count_cargo(output: str) -> Counts:
    passed, failed, ignored = (total(rf"^test result: .*?(\d+) {word};", output) for word in ("passed", "failed", "ignored"))
    return Counts(passed, failed, ignored, re.findall(r"\.\.\. ignored, (.*)", output))


def count_node(output: str) -> Counts:
    return Counts(*(total(rf"^\S+ (?:{words}) (\d+)$", output) for words in ("pass", "fail|cancelled", "skipped")))


def count_go(output: str) -> Counts:
    return Counts(*(len(re.findall(f"^--- {word}", output, re.MULTILINE)) for word in ("PASS", "FAIL", "SKIP")))


def count_seeds(output: str) -> Counts:
    return Counts(total(r"^(\d+) seeds passed", output), total(r"^\d+ seeds passed, (\d+) failed", output))
