# SPDX-License-Identifier: Apache-2.0
"""Programs of earlier releases and the small form, each as a crate outside the checkout."""

import fcntl
import shutil
import subprocess

import pytest

from harness.broker import TARGET
from releases.library import outside

pytestmark = [pytest.mark.full, pytest.mark.timeout(1800)]

NO_DEFAULTS = {"corqtt": "default-features = false"}
WITH_HTTP = "mqtt: {http: '127.0.0.1:0'}"
LEFT_OUT = {
    "the cluster": "cluster: {raft-bootstrap: true}",
    "Kafka": "{bridge-way: kafka, bridge-path: kafka.yml}",
    "Redis (storage-way)": "storage-way: redis",
    "SQL": "auth: {way: 1, datasource: postgresql, conf-path: users.yml}",
    "tokens": "auth: {way: 1, datasource: jwt, conf-path: jwt.yml}",
    "HTTP": WITH_HTTP,
    "the dashboard": "dashboard-enable: true",
}


def build(folder, program, dependencies):
    """Returns the program's binary. All crates share one target folder, and take turns in it."""
    target = TARGET / "test-outside"
    target.mkdir(parents=True, exist_ok=True)
    with (target / "turn.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # Cargo would take a source that is older than the last build for that build's program.
        outside.write(folder, program, dependencies, "[profile.dev]\ndebug = false\nincremental = false")
        subprocess.run(["cargo", "build", "--quiet", f"--target-dir={target}"], cwd=folder, check=True)
        return shutil.copy(target / "debug/outside", folder)


def lines_of(program, folder, *settings):
    return subprocess.check_output([program, *settings], cwd=folder, text=True).splitlines()


def test_a_program_of_0_4_0_without_default_features_has_http_only_if_it_is_named(tmp_path):
    program = build(tmp_path, "of_0_4_0.rs", NO_DEFAULTS)
    assert lines_of(program, tmp_path, "shards: 1", WITH_HTTP) == ["delivered", '["tcp"]', '["tcp", "http"]']


@pytest.mark.parametrize("others", [{}, {"whole": 'package = "corqtt"'}], ids=["alone", "beside corqtt"])
def test_the_small_form_delivers_and_names_what_it_lacks(tmp_path, others):
    program = build(tmp_path, "of_0_4_0.rs", {**outside.SMALL_FORM, **others})
    delivered, listeners, *errors = lines_of(program, tmp_path, "shards: 1", *LEFT_OUT.values())
    assert (delivered, listeners) == ("delivered", '["tcp"]')
    for part, error in zip(LEFT_OUT, errors, strict=True):
        assert error.startswith(f"corqtt-embedded leaves out {part}")
    locked = (tmp_path / "Cargo.lock").read_text()
    for name in ("openraft", "quinn", "axum", "kafka-protocol", "tokio-postgres", "redis"):
        assert (f'name = "{name}"' in locked) == bool(others), name
