# SPDX-License-Identifier: Apache-2.0
"""The receiver of a webhook: an HTTP server that can be away, slow or wrong."""

import asyncio
import base64
import contextlib
import json
import threading
import time
from dataclasses import dataclass

from harness import Deadline
from harness.ports import free_ports
from harness.transport import LOOPBACK

SECRET = "whsec_" + base64.b64encode(b"a secret of the webhooks' tests.").decode()
ANSWER = "the receiver's private words"
HANG_UP, LATE, TWICE = "hang up", "late", "twice"
LATE_SECONDS = 0.3


@dataclass
class Request:
    line: str
    headers: dict
    body: bytes
    at: float

    @property
    def events(self):
        content = json.loads(self.body)
        return content if isinstance(content, list) else [content]


class Receiver:
    """Refuses connections until `open`. `answer` maps a request to a status, to a status and a header, or to None, which
    leaves the request without an answer. It may also give one of `HANG_UP`, `LATE` and `TWICE`; the last two accept."""

    def __init__(self, tls=None, delay=0.0, host=LOOPBACK):
        self._host = host
        (self._port,) = free_ports(1)
        self.url = f"{'https' if tls else 'http'}://{host}:{self._port}/hook"
        self.answer = lambda _request: 200
        self.requests, self.accepted = [], []
        self._tls, self._delay, self._events, self._parsed = tls, delay, [], 0
        self._thread = self._stop = None

    def open(self):
        listens = threading.Event()
        self._thread = threading.Thread(target=asyncio.run, args=(self._listen(listens),), daemon=True)
        self._thread.start()
        assert listens.wait(Deadline("the receiver listens").left())
        return self

    def close(self):
        if self._thread:
            self._stop()
            self._thread.join()
            self._thread = None

    def webhook(self, **keys):
        """Its block in `events.webhooks`; keywords have `_` for `-`."""
        return {"name": "backend", "url": self.url, **{key.replace("_", "-"): value for key, value in keys.items()}}

    @property
    def events(self):
        """Those of the accepted requests, in order."""
        for request in self.accepted[self._parsed :]:
            self._events += request.events
            self._parsed += 1
        return list(self._events)

    def await_events(self, count):
        deadline = Deadline(f"the receiver has {count} events")
        while len(self.events) < count:
            deadline.pause()
        return self.events

    async def _listen(self, listens):
        loop, stopped = asyncio.get_running_loop(), asyncio.Event()
        self._stop = lambda: loop.call_soon_threadsafe(stopped.set)
        server = await asyncio.start_server(self._serve, self._host, self._port, ssl=self._tls, backlog=1024)
        listens.set()
        await stopped.wait()
        server.close()

    async def _serve(self, reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            while True:
                line, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
                headers = {name.lower(): value for name, value in (each.split(": ", 1) for each in lines)}
                request = Request(line, headers, await reader.readexactly(int(headers["content-length"])), time.monotonic())
                answer = self.answer(request)
                self.requests.append(request)
                if answer is None:
                    continue
                if answer == HANG_UP:
                    return
                delay, copies = LATE_SECONDS if answer == LATE else self._delay, 1 + (answer == TWICE)
                answer = 200 if answer in (LATE, TWICE) else answer
                status, *more = answer if isinstance(answer, tuple) else (answer,)
                if status < 300:
                    self.accepted.append(request)
                response = "\r\n".join([f"HTTP/1.1 {status} X", f"Content-Length: {len(ANSWER)}", *more, "", ANSWER])
                asyncio.get_running_loop().call_later(delay, writer.write, copies * response.encode())
