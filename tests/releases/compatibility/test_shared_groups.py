# SPDX-License-Identifier: Apache-2.0
"""The backlogs that a release has stored for shared groups reach their workers: each job once, and each key in order."""

import pytest

from harness.backup import corqtt
from harness.releases.archives import RELEASE_0_6, SINCE_0_7, each_release, unpack
from harness.servers.redis import store_flags
from releases.compatibility import shared_groups

each_backlog = each_release(shared_groups.ARCHIVE, RELEASE_0_6)


@pytest.fixture
def folder(release, tmp_path):
    return unpack(release / shared_groups.ARCHIVE, tmp_path / "site")


@each_backlog
def test_a_single_broker_has_its_jobs(folder):
    with shared_groups.single(folder / "single") as nodes:
        shared_groups.verify(nodes)


@pytest.mark.full
@each_backlog
def test_three_nodes_have_their_jobs(folder):
    with shared_groups.stored_nodes(folder) as nodes:
        shared_groups.verify(nodes)


@pytest.mark.full
@each_backlog
def test_a_backup_has_the_jobs(folder):
    corqtt("restore", folder / "backup", *store_flags("redb", folder / "restored"), "--node-name=single")
    with shared_groups.single(folder / "restored", "redb") as nodes:
        shared_groups.verify(nodes)


@each_release(shared_groups.ARCHIVE, among=SINCE_0_7)
def test_a_group_that_is_no_longer_declared_keeps_its_jobs(folder):
    shared_groups.verify_undeclared(folder)


@pytest.mark.full
@pytest.mark.parametrize("store", ["single", "restored"])
@each_release(shared_groups.FAILED_ARCHIVE)
def test_failed_jobs_keep_their_letters_and_their_attempts(release, store, tmp_path):
    folder = unpack(release / shared_groups.FAILED_ARCHIVE, tmp_path / "site")
    if store == "restored":
        corqtt("restore", folder / "backup", *store_flags("fjall", folder / store), "--node-name=single")
    with shared_groups.single(folder / store, groups=shared_groups.FAILED) as (broker,):
        shared_groups.verify_failed(folder, broker)
