# SPDX-License-Identifier: Apache-2.0
"""The HTTP interface while a single broker starts."""

import contextlib
import http.client
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import DEADLINE, V5, Deadline
from harness.ports import free_ports
from harness.servers.redis import store_flags
from harness.transport import LOOPBACK, listener
from harness.wire import Wire

ROUTE = "/api/v1/mqtt/stat/online"


def when_listening(port):
    deadline = Deadline(f"port {port} is open")
    while True:
        with contextlib.suppress(ConnectionRefusedError):
            return socket.create_connection((LOOPBACK, port), DEADLINE)
        deadline.left()


def status(link, path):
    link.request("GET", path)
    with link.getresponse() as answer:
        answer.read()
        return answer.status


@pytest.mark.parametrize("store", ["memory", "fjall", "redb"])
def test_the_api_answers_from_the_first_connack_on_and_no_request_is_cut(spawn, tmp_path, store):
    mqtt_port, http_port = free_ports(2)
    is_over = threading.Event()

    def link():
        when_listening(http_port).close()
        return contextlib.closing(http.client.HTTPConnection(LOOPBACK, http_port, timeout=DEADLINE))

    def keep_asking():
        """On one connection, as long as the broker keeps that open."""
        statuses = set()
        with link() as kept:
            while not is_over.is_set():
                statuses.add(status(kept, "/healthz"))
            return statuses | {status(kept, ROUTE)}

    def script():
        try:
            with link() as api, contextlib.closing(Wire(None, V5, when_listening(mqtt_port))) as client:
                client.connect("script")
                return status(api, ROUTE)
        finally:
            is_over.set()

    with ThreadPoolExecutor() as pool:
        asking, scripted = pool.submit(keep_asking), pool.submit(script)
        block = listener("tcp") | {"address": f"{LOOPBACK}:{mqtt_port}"}
        spawn(listeners=[("tcp", block)], http=f"{LOOPBACK}:{http_port}", arguments=store_flags(store, tmp_path))
        assert (scripted.result(), asking.result()) == (200, {200})
