# SPDX-License-Identifier: Apache-2.0
"""The roles, imported and deleted users, delayed messages and dashboard accounts of a release's cluster."""

import pytest

from harness.releases.archives import each_release, unpack
from releases.compatibility import fleet

pytestmark = [pytest.mark.full, each_release(fleet.ARCHIVE)]


@pytest.fixture
def folder(release, tmp_path):
    return unpack(release / fleet.ARCHIVE, tmp_path / "nodes")


def test_three_nodes_and_one_that_joins_with_the_first_file_have_all(folder):
    with fleet.stored_nodes(folder) as nodes:
        fleet.verify_last_deletion(nodes)
        nodes.join((folder / fleet.FIRST_FILE).read_text())
        fleet.verify(folder, nodes.cluster.nodes)


def test_a_backup_has_all(folder):
    with fleet.restored_broker(folder) as broker:
        fleet.verify(folder, [broker])
