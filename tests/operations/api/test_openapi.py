# SPDX-License-Identifier: Apache-2.0
"""/openapi.json is valid. Requests that schemathesis generates from it get no 500, and no answer outside the schema."""

import subprocess
import sys

import openapi_spec_validator
import pytest

from harness.cluster import running
from harness.http import Api

# A stream has no end. The others would make a node leave, or dial a generated address.
LEFT_OUT = r"/subscribe$|^/api/v1/cluster/peers|^/api/v1/node/\{|^/dashboard"


def check(broker, folder, examples):
    host, port = broker.http
    command = [sys.executable, "-m", "schemathesis.cli", "run", f"http://{host}:{port}/openapi.json", "--no-color"]
    command += ["--checks=not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"]
    command += ["--phases=fuzzing", "--mode=all", f"--max-examples={examples}", "--seed=1", "--generation-database=none"]
    command += [
        f"--exclude-path-regex={LEFT_OUT}",
        "--exclude-operation-id=post_api_v1_cluster_nodes",
        "--suppress-health-check=all",
    ]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout[-6000:] + ended.stderr


def test_the_document_is_valid(spawn):
    openapi_spec_validator.validate(Api(spawn()).get("/openapi.json"))


def test_a_single_node(spawn, tmp_path):
    check(spawn(level="info"), tmp_path, examples=5)


@pytest.mark.full
def test_a_cluster(tmp_path):
    with running(tmp_path, store="memory") as cluster:
        cluster.await_ready()
        check(cluster.nodes[0], tmp_path, examples=25)
