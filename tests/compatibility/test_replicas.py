# SPDX-License-Identifier: Apache-2.0
"""The logs, copies and placements of replicated stores open in this build."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.keeping import READY_SECONDS
from compatibility.archives import folders_with, unpack
from compatibility.content import Content
from harness.cluster import Cluster


@pytest.mark.parametrize("folder", folders_with("replicas.tar.xz"), ids=lambda path: path.name)
def test_a_deleted_store_comes_back_from_its_copies(folder, request, tmp_path):
    cluster = Cluster(0, places=3, directory=unpack(folder / "replicas.tar.xz", tmp_path / "nodes"), store="fjall", level="info")
    request.addfinalizer(cluster.kill)
    shutil.rmtree(cluster.directory / "2/store/fjall")
    with ThreadPoolExecutor(3) as pool:
        cluster.nodes.extend(pool.map(lambda place: cluster.spawn(place, start_seconds=READY_SECONDS), range(3)))
    cluster.await_copies(seconds=READY_SECONDS)
    Content("copied", cluster.nodes).verify()
    assert not any("cannot be used" in line for node in cluster.nodes[:2] for line in list(node.lines))
