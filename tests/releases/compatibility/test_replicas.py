# SPDX-License-Identifier: Apache-2.0
"""The logs, copies and placements of replicated stores open in this build."""

import shutil

from harness.faults.keeping import READY_SECONDS
from harness.releases.archives import RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release, three_nodes, unpack
from releases.compatibility import bans, tenancy
from releases.compatibility.content import Content


@each_release("replicas.tar.xz", RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_a_deleted_store_comes_back_from_its_copies(release, tmp_path):
    folder = unpack(release / "replicas.tar.xz", tmp_path / "nodes")
    shutil.rmtree(folder / "2/store/fjall")
    with three_nodes(folder, store="fjall", listeners=tenancy.listeners(), level="info") as cluster:
        cluster.await_copies(seconds=READY_SECONDS)
        Content("copied", cluster.nodes).verify()
        bans.verify(release, "copied", cluster.nodes)
        tenancy.verify(release, "copied", cluster.nodes)
        assert not any("cannot be used" in line for node in cluster.nodes[:2] for line in list(node.lines))
