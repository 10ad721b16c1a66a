# SPDX-License-Identifier: Apache-2.0
"""A Kafka whose name has a silent first address is reached at its second."""

import pytest

from harness.faults.silent_name import NAME, silent_first
from harness.outputs.kafka_bridge import Bridge, await_sent


@pytest.mark.full
def test_the_next_address_is_tried(kafka, spawn, client, tmp_path):
    with silent_first(tmp_path, int(kafka.address().rpartition(":")[2])) as (port, prefix):
        broker = spawn(conf=Bridge(tmp_path, f"{NAME}:{port}").conf(), prefix=prefix)
        client(broker).publish("a", b"x", qos=1)
        await_sent(broker, 2)
