# SPDX-License-Identifier: Apache-2.0
"""The small form, in the release build of a crate outside the checkout."""

import subprocess

import pytest

from harness.broker import TARGET
from library import outside

LEFT_OUT = {
    "the cluster": "cluster: {raft-bootstrap: true}",
    "Kafka": "{bridge-way: kafka, bridge-path: kafka.yml}",
    "Redis (storage-way)": "storage-way: redis",
    "SQL": "auth: {way: 1, datasource: postgresql, conf-path: users.yml}",
    "tokens": "auth: {way: 1, datasource: jwt, conf-path: jwt.yml}",
    "HTTP": "mqtt: {http: '127.0.0.1:0'}",
    "the dashboard": "dashboard-enable: true",
}


@pytest.mark.full
@pytest.mark.timeout(1800)
def test_it_delivers_survives_a_panic_and_names_what_it_lacks(tmp_path):
    target = TARGET / "test-small-form"
    outside.build(tmp_path, target)
    output = subprocess.check_output([target / "release/outside", *LEFT_OUT.values()], cwd=tmp_path, text=True)
    delivered, *errors = output.splitlines()
    assert delivered == "delivered"
    for part, error in zip(LEFT_OUT, errors, strict=True):
        assert error.startswith(f"this build leaves out {part}")
    locked = (tmp_path / "Cargo.lock").read_text()
    assert not [name for name in ("openraft", "kafka-protocol", "tokio-postgres", "redis", "axum") if f'name = "{name}"' in locked]
