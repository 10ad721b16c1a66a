# SPDX-License-Identifier: Apache-2.0
"""An AWS Network Load Balancer sends a PROXY header of version 2 with its health checks."""

import contextlib
import http.client
import socket

import pytest
import yaml

from harness import DEADLINE
from harness.certificates import Authority
from harness.transport import proxy_v2

# a load balancer pads its header with an extension of the type NOOP
HEADERS = {
    "local": proxy_v2(extra=b"\x04\x00\x41" + bytes(65)),
    "addresses": proxy_v2(("127.0.0.1", 4711), ("127.0.0.1", 8080)),
}


def status(broker, pieces, path, context=None):
    """Sends the pieces of a header, each in a segment of its own, and then a request."""
    with contextlib.closing(http.client.HTTPConnection(*broker.http)) as link:
        link.sock = socket.create_connection(broker.http, DEADLINE)
        link.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for piece in pieces:
            link.sock.sendall(piece)
        if context:
            link.sock = context.wrap_socket(link.sock, server_hostname="localhost")
        link.request("GET", path)
        return link.getresponse().status


@pytest.mark.parametrize("header", HEADERS.values(), ids=HEADERS)
def test_the_header_is_skipped_and_makes_no_caller_local(spawn, header):
    broker = spawn()
    assert status(broker, [header], "/readyz") == 200
    assert status(broker, [bytes([byte]) for byte in header], "/readyz") == 200
    assert status(broker, [header], "/api/v1/mqtt/clients") == 401
    assert status(broker, [b"\r\n"], "/api/v1/mqtt/clients") == 200


def test_the_header_precedes_tls(spawn, tmp_path):
    authority = Authority(tmp_path)
    authority.issue_server()
    tls = {"server-cert": str(authority.file("server.pem")), "server-key": str(authority.file("server.key"))}
    broker = spawn(conf=yaml.safe_dump({"dashboard": {"tls": tls}}))
    assert status(broker, [HEADERS["local"]], "/readyz", authority.context()) == 200


def test_a_malformed_header_ends_the_connection(spawn):
    with pytest.raises(ConnectionError):
        status(spawn(), [proxy_v2(("192.0.2.7", 1), ("192.0.2.8", 2), command=9)], "/readyz")
