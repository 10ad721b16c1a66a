# SPDX-License-Identifier: Apache-2.0
"""The record in which a node of a release has told the others of a full output."""

import pytest

from harness.releases.archives import each_release, unpack
from releases.compatibility import full_output


@pytest.mark.full
@each_release(full_output.ARCHIVE)
def test_the_output_of_an_absent_node_refuses_messages_until_it_has_room(release, tmp_path):
    full_output.verify(unpack(release / full_output.ARCHIVE, tmp_path / "nodes"))
