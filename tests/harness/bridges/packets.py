# SPDX-License-Identifier: Apache-2.0
"""The remote's side of a bridge's connection, written by hand."""

import socket

from harness import DEADLINE, V311, wire
from harness.wire import Wire


def short_packet(connection):
    first, length = connection.recv(2, socket.MSG_WAITALL)
    return first >> 4, connection.recv(length, socket.MSG_WAITALL)


def accept(server, *, present=False, code=0, level=0x84, released=(), filters=()):
    connection = server.accept()[0]
    connection.settimeout(DEADLINE)
    assert short_packet(connection)[1][6] == level
    connection.sendall(bytes([0x20, 2, present, code]))
    for pid in released:
        assert short_packet(connection) == (wire.PUBREL, wire.u16(pid))
        connection.sendall(wire.ack(wire.PUBCOMP, pid))
    for wanted in filters:
        kind, body = short_packet(connection)
        assert (kind, body[2:-1]) == (wire.SUBSCRIBE, wire.utf8(wanted))
        connection.sendall(wire.packet(wire.SUBACK, 0, body[:2] + body[-1:]))
    return Wire(None, V311, opened=connection)
