# SPDX-License-Identifier: Apache-2.0
"""The network between a bridge and its remote."""

import contextlib
import queue
import socket
import threading
import time

from harness.transport import LOOPBACK


class Link:
    """A TCP proxy. What is on its way at a cut is lost."""

    def __init__(self, target_port, round_trip=0.0, address=(LOOPBACK, 0)):
        self.is_up = True
        self._delay, self._target = round_trip / 2, (LOOPBACK, target_port)
        self._sockets, self._silenced = [], set()
        # While this is clear, the connections stall and lose nothing.
        self.flows = threading.Event()
        self.flows.set()
        self._listener = socket.create_server(address)
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self, *, stays_down=False):
        self.is_up = not stays_down
        end(*self._sockets)

    def silence(self):
        """The present connections stay open, and carry nothing more."""
        self._silenced.update(self._sockets)

    def close(self):
        self.flows.set()
        for each in (self._listener, *self._sockets):
            end(each)
            each.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, far = self._listener.accept()[0], socket.socket()
                self._sockets += [near, far]
                if not self.is_up or far.connect_ex(self._target):
                    end(near)
                    continue
                for source, sink in ((near, far), (far, near)):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    under_way = queue.SimpleQueue()
                    threading.Thread(target=self._read, args=(source, under_way), daemon=True).start()
                    threading.Thread(target=self._write, args=(sink, under_way), daemon=True).start()

    def _read(self, source, under_way):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if source not in self._silenced:
                    under_way.put((time.monotonic() + self._delay, data))
        under_way.put(None)

    def _write(self, sink, under_way):
        with contextlib.suppress(OSError):
            for due, data in iter(under_way.get, None):
                time.sleep(max(0, due - time.monotonic()))
                self.flows.wait()
                sink.sendall(data)
        end(sink)


def end(*sockets):
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
