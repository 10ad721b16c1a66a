# SPDX-License-Identifier: Apache-2.0
"""An HTTP service as a user of comqtt would write it."""

import collections
import contextlib
import json
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from harness.transport import LOOPBACK

Request = collections.namedtuple("Request", "method path headers fields")
Reply = collections.namedtuple("Reply", "status body headers", defaults=("", {}))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def answer(self):
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if self.headers.get("Content-Type") == "application/json":
            fields = json.loads(body)
        else:
            fields = dict(parse_qsl(body or url.query, keep_blank_values=True, errors="surrogateescape"))
        request = Request(self.command, url.path, self.headers, fields)
        self.server.service.requests.append(request)
        reply = self.server.service.reply(request)
        self.send_response(reply.status)
        for name, value in {"Content-Length": len(reply.body.encode()), **reply.headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply.body.encode())

    do_GET = do_POST = answer

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def get_request(self):
        connection, address = super().get_request()
        self.connections.append(connection)
        return connection, address

    def handle_error(self, *_):
        """The broker hangs up at its timeout and when it stops."""


class Service:
    """Knows `passwords` and `rules` by user. A test may replace `reply`."""

    def __init__(self, tls=None):
        self.passwords, self.rules, self.requests = {}, {}, []
        self._tls, self.port = tls, 0
        self.start()

    def url(self, path):
        return f"{'https' if self._tls else 'http'}://{LOOPBACK}:{self.port}{path}"

    def reply(self, request):
        user = request.fields["user"]
        if request.path == "/auth":
            return Reply(200, "1" if self.passwords.get(user) == request.fields["password"] else "0")
        return Reply(200, json.dumps(self.rules.get(user, {})))

    def start(self):
        self._server = Server((LOOPBACK, self.port), Handler)
        self._server.service, self._server.connections = self, []
        self.port = self._server.server_port
        if self._tls:
            self._server.socket = self._tls.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def kill(self):
        self._server.shutdown()
        self._server.server_close()
        for connection in self._server.connections:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    close = kill
