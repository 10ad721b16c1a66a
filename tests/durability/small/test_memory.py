# SPDX-License-Identifier: Apache-2.0
"""`memory-max` on the default store."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import LARGE_DEADLINE, V5
from harness.broker import resident_bytes
from harness.sessions import admitted, resumed
from harness.site import Site, dropped
from harness.wire import publish

MIB = 1 << 20
# What `memory-max` sets aside for code. How much of it is resident depends on the build.
CODE_BYTES = 16 * MIB


@pytest.mark.full
@pytest.mark.timeout(300)
@pytest.mark.parametrize("size", [1, 3])
def test_a_flood_of_retained_qos_0_messages_stays_within_it(tmp_path, size):
    with Site(tmp_path / "site", size, {"mqtt": {"limits": {"memory-max": "128MiB"}}}) as site:
        publisher, _ = admitted(site.nodes[0], V5, "publisher", clean=True, block=None)
        publisher.socket.settimeout(LARGE_DEADLINE)
        peak = 0
        # more topics than fit, each written three times
        for first in [*range(0, 70_000, 500)] * 3:
            topics = (f"state/{number}" for number in range(first, first + 500))
            publisher.socket.sendall(b"".join(publish(V5, topic, os.urandom(1000), retain=True) for topic in topics))
            peak = max(peak, *(resident_bytes(node.process.pid, "RssAnon") for node in site.nodes))
        assert publisher.publish("state/0", b"last", qos=1, retain=True).reason < 0x80
        for node in site.nodes:
            assert sum(node.metric("corqtt_retained_messages", shard=shard) for shard in range(2 if site.cluster else 4)) > 40_000
        assert peak < 128 * MIB - CODE_BYTES


@pytest.mark.full
@pytest.mark.timeout(300)
def test_what_waits_for_a_paused_node_stays_within_it(tmp_path):
    blocks = {"mqtt": {"limits": {"memory-max": "96MiB"}}}
    with Site(tmp_path / "site", 3, blocks) as site:
        source, _, paused = site.nodes
        subscriber, _ = admitted(paused, V5, "subscriber", clean=True, block=None)
        subscriber.subscribe("flood")
        # enough for each shard to have one
        publishers = [admitted(source, V5, f"publisher-{number}", clean=True, block=None)[0] for number in range(12)]
        burst = publish(V5, "flood", os.urandom(1000)) * 500
        paused.process.send_signal(signal.SIGSTOP)
        peak = 0
        for publisher in publishers * 20:
            publisher.socket.settimeout(LARGE_DEADLINE)
            publisher.socket.sendall(burst)
            peak = max(peak, resident_bytes(source.process.pid, "RssAnon"))
        assert dropped([source], "lane-full") > 0
        assert peak < 96 * MIB - CODE_BYTES


class SmallFirstNode(Site):
    def settings_of(self, place):
        return {"mqtt": {"limits": {"memory-max": "96MiB"}}} if place == 0 else {}


@pytest.mark.full
@pytest.mark.timeout(300)
def test_sessions_that_share_a_message_are_handed_over_within_it(tmp_path):
    with SmallFirstNode(tmp_path / "site", 3) as site:
        giver, taker, _ = site.nodes
        names, payload = [f"device-{number}" for number in range(100)], os.urandom(MIB)
        devices = [admitted(giver, V5, name)[0] for name in names]
        for device in devices:
            device.subscribe("firmware", 1)
        assert admitted(giver, V5, "publisher", clean=True, block=None)[0].publish("firmware", payload, qos=1).reason == 0
        # a message in flight stays in memory, and goes into the copy of each session
        for device in devices:
            device.expect_message(acknowledge=False)
        before = resident_bytes(giver.process.pid, "VmHWM")
        with ThreadPoolExecutor(len(names)) as pool:
            assert all(pool.map(lambda name: resumed(taker, V5, name).expect_message().payload == payload, names))
        assert resident_bytes(giver.process.pid, "VmHWM") - before < 40 * MIB
