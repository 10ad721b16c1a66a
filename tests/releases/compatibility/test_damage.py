# SPDX-License-Identifier: Apache-2.0
"""A release's records of damage and against damage. A broker ignores one that it cannot read, so each test shows its effect."""

import pytest

from harness.backup import corqtt
from harness.broker import ExitedAtStart
from harness.cluster import Cluster
from harness.releases.archives import RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release, unpack
from harness.servers.redis import store_flags
from releases.compatibility import repair

# The releases with this fixture also write `SYNCED` and `node.json`.
pytestmark = each_release(repair.ARCHIVE, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)


def test_a_repaired_store_opens_with_its_findings(release, tmp_path):
    repair.verify(unpack(release / repair.ARCHIVE, tmp_path / "site"))


@pytest.mark.parametrize("has_mark", [True, False])
def test_the_sync_mark_tells_a_lost_end_from_a_torn_write(release, has_mark, tmp_path):
    store = unpack(release / "fjall.tar.xz", tmp_path / "store")
    (journal,) = store.glob("fjall/*.jnl")
    journal.write_bytes(journal.read_bytes().rstrip(b"\0")[:-1000])
    if not has_mark:
        (store / "fjall/SYNCED").unlink()
    corqtt("store", "check", *store_flags("fjall", store), status=int(has_mark))


def test_the_copy_of_a_nodes_identity_shows_a_wrong_bit(release, tmp_path):
    folder = unpack(release / "cluster.tar.xz", tmp_path / "nodes")
    node_id, rest = (identity := folder / "0/raft/node").read_text().split(" ", 1)
    identity.write_text(f"{int(node_id, 16) ^ 1:016x} {rest}")
    with pytest.raises(ExitedAtStart, match="it is not what was written"):
        Cluster(1, places=3, directory=folder).kill()
