# SPDX-License-Identifier: Apache-2.0
"""A service finds the store and the token keys that a release has stored under another host name."""

from harness.releases.archives import RELEASE_0_6, each_release, unpack
from releases.compatibility import host


@each_release(host.ARCHIVE, RELEASE_0_6)
def test_a_token_resumes_its_session_while_the_provider_is_down(release, tmp_path):
    host.verify(unpack(release / host.ARCHIVE, tmp_path / "service"))
