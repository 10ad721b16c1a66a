# SPDX-License-Identifier: Apache-2.0
"""The sessions that a release has stored for several auth sources."""

from harness.releases.archives import RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, each_release, unpack
from releases.compatibility import sources


@each_release(sources.ARCHIVE, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6)
def test_a_session_still_belongs_to_its_source_and_tenant(release, tmp_path):
    sources.verify(unpack(release / sources.ARCHIVE, tmp_path / "site"))
