# SPDX-License-Identifier: Apache-2.0
"""A TCP relay on loopback that can lose its connections as a firewall or a failover does."""

import contextlib
import socket
import threading
import time

from harness.transport import LOOPBACK


class Relay:
    """Forwards `port` to the port `target`. New connections work while the target listens."""

    def __init__(self, target):
        self._target, self._pairs, self._fates = target, [], {}
        # The first connection that carries these bytes becomes silent.
        self.fatal = None
        # The first connection that carries these bytes is closed when their answer arrives.
        self.unanswered = None
        # The speed of each direction; None is unlimited.
        self.bytes_per_second = None
        self._listener = socket.create_server((LOOPBACK, 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def lose_connections(self, fate):
        """The open connections become "silent", or are "closed" when their next bytes arrive."""
        self._fates.update(dict.fromkeys(self._pairs, fate))

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client = self._listener.accept()[0]
                try:
                    pair = (client, socket.create_connection((LOOPBACK, self._target)))
                except ConnectionError:
                    client.close()
                    continue
                self._pairs.append(pair)
                for source, sink in (pair, pair[::-1]):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._forward, args=(pair, source, sink), daemon=True).start()

    def _forward(self, pair, source, sink):
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 16)) and self._fates.get(pair) != "closed":
                time.sleep(len(data) / (self.bytes_per_second or float("inf")))
                if self.fatal and self.fatal in data:
                    self.fatal, self._fates[pair] = None, "silent"
                if self.unanswered and self.unanswered in data:
                    self.unanswered, self._fates[pair] = None, "closed"
                    sink.sendall(data)
                elif pair not in self._fates:
                    sink.sendall(data)
        if self._fates.get(pair) != "silent":
            shut(pair)

    def close(self):
        sockets = [self._listener, *(end for pair in self._pairs for end in pair)]
        shut(sockets)
        for end in sockets:
            end.close()


def shut(sockets):
    for end in sockets:
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
