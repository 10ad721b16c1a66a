# SPDX-License-Identifier: Apache-2.0
"""What a node says of its cluster: the settings in force, and why it has no majority."""

import shutil
import subprocess

import pytest

from harness import V5
from harness.broker import binary
from harness.cluster import Cluster
from harness.faults.losses import destroy
from harness.http import Api
from harness.waiting import until
from harness.wire import opened, persistent

pytestmark = pytest.mark.full


def test_the_settings_have_the_founders_timeouts(tmp_path):
    founders = {"lease": "2500ms", "dead-node-timeout": "12s"}
    cluster = Cluster(1, directory=tmp_path, at_once=True, cluster=founders)
    try:
        cluster.cluster = {}
        cluster.nodes.append(cluster.spawn(1))
        api = Api(cluster.nodes[1])
        for settings in (api.get("/api/v1/mqtt/config"), *(node["settings"] for node in api.get("/api/v1/system"))):
            assert {key: settings["cluster"][key] for key in founders} == founders
    finally:
        cluster.kill()


def test_a_majority_that_is_lost_with_a_disk_is_blamed_on_neither_network_nor_store(tmp_path):
    cluster = Cluster(2, directory=tmp_path, places=2, at_once=True)
    try:
        cluster.await_votes()
        api = Api(cluster.nodes[0])
        shutil.copy(cluster.nodes[1].conf, tmp_path / "1.yml")
        client, _ = opened(cluster.nodes[0], V5, "device", **persistent(V5))
        destroy(cluster, 1)
        # the store has something to commit
        client.close()
        # it never gets as far as to listen, which the harness would wait for
        command = [binary(), "--conf=1.yml", "--storage-way=memory", "--replace-dead", "--http=127.0.0.1:0"]
        with subprocess.Popen(command, cwd=tmp_path) as empty:
            try:
                until(lambda: problems(api), names_the_cause, "the lost disk is the only cause")
            finally:
                empty.kill()
    finally:
        cluster.kill()


def problems(api):
    nodes = api.get("/api/v1/cluster/stat/history")
    return "\n".join(text for node in nodes for text in node.get("problems") or [node["err"]])


def names_the_cause(text):
    wanted = ("node2 has come back with an empty disk; it can rejoin only", "too few copies of its store answer")
    return all(each in text for each in wanted) and "network" not in text and "store cannot be reached" not in text
