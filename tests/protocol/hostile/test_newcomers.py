# SPDX-License-Identifier: Apache-2.0
"""Connected clients come first, but cannot keep new ones out."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5, Deadline
from harness.broker import Broker
from harness.transport import listener
from harness.wire import opened, publish

# More publishers than a shard runs fan-outs, each of which takes several turns.
PUBLISHERS, SUBSCRIBERS, PAYLOAD_BYTES = 40, 400, 20_000


@pytest.mark.parametrize("transport", ["tcp", "tls"])
def test_a_client_connects_while_publishers_keep_the_fan_outs_full(spawn, transport):
    listeners = [(kind, listener(kind)) for kind in ("tcp", transport)]
    broker, is_over = spawn(shards=1, listeners=listeners, conf="mqtt: {limits: {out-buffer: 64KiB}}"), threading.Event()
    clients = [opened(broker, V5)[0] for _ in range(PUBLISHERS + SUBSCRIBERS)]
    for subscriber in clients[PUBLISHERS:]:
        subscriber.subscribe("t")
    burst = publish(V5, "t", bytes(PAYLOAD_BYTES)) * 50

    def flood(publisher):
        while not is_over.is_set():
            publisher.send(burst)

    with ThreadPoolExecutor(PUBLISHERS) as pool:
        try:
            pool.map(flood, clients[:PUBLISHERS])
            deadline = Deadline("the flood has begun")
            while broker.metric("messages_received") < 2 * PUBLISHERS:
                deadline.pause()
            for _ in range(3):
                newcomer, connack = opened(Broker(broker.endpoints[1]), V5)
                clients.append(newcomer)
                assert connack.reason == 0
        finally:
            is_over.set()
            # ends the writes that block
            broker.kill()
    for client in clients:
        client.close()
