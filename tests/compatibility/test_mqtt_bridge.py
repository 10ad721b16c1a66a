# SPDX-License-Identifier: Apache-2.0
"""An MQTT bridge goes on with the session that a release has stored."""

import pytest

from compatibility import mqtt_bridge
from compatibility.archives import releases_with, unpack


@pytest.mark.parametrize("release", releases_with(mqtt_bridge.ARCHIVE), ids=lambda path: path.name)
def test_a_bridge_forwards_each_stored_message_once(release, tmp_path):
    mqtt_bridge.verify(unpack(release / mqtt_bridge.ARCHIVE, tmp_path / "site"))
