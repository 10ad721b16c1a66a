# SPDX-License-Identifier: Apache-2.0
"""The start of a broker that has no store yet, as in a test or a new container."""

import time
from collections.abc import Iterator

from wide.rig import Rig
from wide.scenario import Timing, scenario


@scenario(1, "starts")
def first_start(rig: Rig, count: int) -> Iterator[Timing]:
    def until_connack(store: int) -> float:
        began = time.perf_counter()
        broker = rig.broker({"storage-path": str(rig.folder / f"store-{store}")})
        client = rig.client(broker)
        seconds = time.perf_counter() - began
        client.close()
        broker.stop()
        return seconds

    firsts, restarts = zip(*((until_connack(store), until_connack(store)) for store in range(count)), strict=True)
    yield Timing("The first start, until CONNACK", sum(firsts), ("a restart", sum(restarts)))
