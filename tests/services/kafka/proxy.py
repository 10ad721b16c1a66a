# SPDX-License-Identifier: Apache-2.0
"""A network between the bridge and a real Kafka that loses, cuts or slows down connections."""

import contextlib
import socket
import threading
import time

from harness.transport import LOOPBACK

CHUNK_BYTES = 1 << 14


class Proxy:
    """Carries all connections to Kafka's listener PROXIED. Its attributes may change while it runs."""

    def __init__(self, kafka):
        self.address = f"{LOOPBACK}:{kafka.proxy_port}"
        # A connection ends once the bridge has sent more than this on it.
        self.cut_after_bytes = None
        self.bytes_per_second = None
        self.cuts = 0
        self._target = (LOOPBACK, kafka.ports["PROXIED"])
        self._sockets, self._silenced = [], set()
        self._listener = socket.create_server((LOOPBACK, kafka.proxy_port))
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def silence(self):
        """The connections of this moment stay open and carry nothing more, as behind a NAT that forgot them."""
        self._silenced.update(self._sockets)

    def cut_one(self, dice):
        """Ends one of the last six connections."""
        if recent := self._sockets[-12:]:
            end(dice.choice(recent))

    def close(self):
        end(self._listener)
        self._accepting.join()
        end(*self._sockets)
        for each in (self._listener, *self._sockets):
            each.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, far = self._listener.accept()[0], socket.create_connection(self._target)
                self._sockets += [near, far]
                for source, sink in ((near, far), (far, near)):
                    threading.Thread(target=self._carry, args=(source, sink, source is near), daemon=True).start()

    def _carry(self, source, sink, is_to_kafka):
        carried = 0
        with contextlib.suppress(OSError):
            while data := source.recv(CHUNK_BYTES):
                carried += len(data)
                if is_to_kafka and (limit := self.cut_after_bytes) and carried > limit:
                    self.cuts += 1
                    break
                if is_to_kafka and (rate := self.bytes_per_second):
                    time.sleep(len(data) / rate)
                if source not in self._silenced:
                    sink.sendall(data)
        end(source, sink)


def end(*sockets):
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
