# SPDX-License-Identifier: Apache-2.0
"""A bridge under a small `memory-max`."""

import base64
import hashlib
import re
import socket

import yaml

from harness import DEADLINE
from harness.bridges.brokers import bridge, rule
from harness.transport import LOOPBACK

# RFC 6455, section 1.3
ACCEPT_SUFFIX = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
UPGRADED = (
    b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Accept: %s\r\n\r\n"
)
CONNACK_FRAME = b"\x82\x05\x20\x03\x00\x00\x00"
BINARY_WITH_LONG_LENGTH = b"\x82\x7f"


def test_a_websocket_message_that_is_too_large_for_it_is_not_read(spawn):
    with socket.create_server((LOOPBACK, 0)) as server:
        server.settimeout(DEADLINE)
        link = bridge(server.getsockname()[1], rule("t", "in"), transport="ws")
        broker = spawn(conf=yaml.safe_dump({"mqtt": {"bridges": [link], "limits": {"memory-max": "64MiB"}}}), level="info")
        with server.accept()[0] as remote, remote.makefile("rb") as request:
            head = b"".join(iter(lambda: request.readline().strip(b"\r\n") + b"\n", b"\n"))
            key = re.search(rb"(?i)sec-websocket-key: (\S+)", head)[1]
            remote.sendall(UPGRADED % base64.b64encode(hashlib.sha1(key + ACCEPT_SUFFIX).digest()))
            # the start of the CONNECT
            assert request.read(1)
            remote.sendall(CONNACK_FRAME + BINARY_WITH_LONG_LENGTH + (60 << 20).to_bytes(8))
            broker.await_line("WebSocket message is too large")
