# SPDX-License-Identifier: Apache-2.0
"""The manual's bridges to cloud services, against remotes that close at whatever the service's documents rule out."""

import contextlib
import re
import ssl
import time
from pathlib import Path

import pytest
import yaml

from harness import V5, V311, certificates
from harness.bridges.unruly import CLOSE, IGNORE, Remote
from harness.problems import await_green
from harness.transport import LOOPBACK
from harness.waiting import await_fact
from harness.wire import CONNECT, PUBLISH

MANUAL = Path(__file__).parents[3] / "docs" / "bridges.md"
# protocol, the largest payload, messages and bytes a second, and where a device may publish
SERVICES = {
    "aws": (V5, 128 << 10, 100, 512 << 10, "plant7/"),
    "event-grid": (V5, 512 << 10, 1000, 1 << 20, "plant7/"),
    "iot-hub": (V311, 256 << 10, 100, 1 << 30, "devices/plant-7/messages/events/"),
}


def from_manual(name):
    texts = re.findall(r"```yaml\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    blocks = (yaml.safe_load(text)["mqtt"]["bridges"][0] for text in texts)
    return next(block for block in blocks if block["name"] == name)


@pytest.mark.parametrize("name", SERVICES)
def test_the_bridge_of_the_manual_keeps_to_the_services_limits(bed, name):
    version, payload_max, rate, byte_rate, prefix = SERVICES[name]
    recent = []

    def judge(packet):
        if packet.kind == CONNECT:
            has_properties = name == "event-grid" and "user_property" in packet.properties
            return CLOSE if packet.level != version or packet.has_will or has_properties else None
        if packet.kind != PUBLISH:
            return CLOSE if getattr(packet, "qos", 0) == 2 else None
        if packet.qos == 2 or len(packet.payload) > payload_max or not packet.topic.startswith(prefix):
            return CLOSE
        recent.append((time.monotonic(), len(packet.payload)))
        # two seconds, since this machine may read a second's packets at once
        sizes = [size for at, size in recent if at > time.monotonic() - 2]
        return IGNORE if len(sizes) > 3 * rate or sum(sizes) > 3 * byte_rate else None

    file = certificates.authority().file
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file("server.pem"), file("server.key"))
    remote = bed.enter_context(contextlib.closing(Remote(version, judge, tls=context)))
    block = from_manual(name) | {"address": f"mqtts://{LOOPBACK}:{remote.bridge_port}"}
    block["tls"] |= {"ca-cert": str(file("ca.pem")), "client-cert": str(file("client.pem")), "client-key": str(file("client.key"))}
    site = bed.site(block)
    await_green(site)
    here = bed.client(site)
    for size in (payload_max + 1, *[payload_max // 2] * 2, *[10] * 50):
        here.publish("sensors/a", bytes(size), qos=2)
    await_fact(lambda: len(remote.messages) == 52, "all that fit have arrived")
    assert (len(remote.connects), site.metric("corqtt_dead_letters")) == (1, 1)
