# SPDX-License-Identifier: Apache-2.0
"""The remote's side of a bridge's connection, written by hand."""

import socket

from harness import DEADLINE, V311, wire
from harness.wire import Wire


def short_packet(connection):
    first, length = connection.recv(2, socket.MSG_WAITALL)
    return first >> 4, connection.recv(length, socket.MSG_WAITALL)


def accept(server, *, present=False, code=0, level=0x84, filters=(), may_release=()):
    """The bridge may release the packet ids of `may_release` before it subscribes."""
    connection = server.accept()[0]
    connection.settimeout(DEADLINE)
    assert short_packet(connection)[1][6] == level
    connection.sendall(bytes([0x20, 2, present, code]))
    for wanted in filters:
        kind, body = short_packet(connection)
        while kind == wire.PUBREL and int.from_bytes(body) in may_release:
            connection.sendall(wire.packet(wire.PUBCOMP, 0, body))
            kind, body = short_packet(connection)
        assert (kind, body[2:-1]) == (wire.SUBSCRIBE, wire.utf8(wanted))
        connection.sendall(wire.packet(wire.SUBACK, 0, body[:2] + body[-1:]))
    return Wire(None, V311, opened=connection)
