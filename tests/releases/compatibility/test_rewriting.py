# SPDX-License-Identifier: Apache-2.0
"""The filters that a release has rewritten and stored."""

from harness.releases.archives import each_release, unpack
from releases.compatibility import rewriting


@each_release(rewriting.ARCHIVE)
def test_a_session_keeps_the_layout_of_each_filter(release, tmp_path):
    rewriting.verify(unpack(release / rewriting.ARCHIVE, tmp_path / "site"))
