# SPDX-License-Identifier: Apache-2.0
"""The memory for a request is a small multiple of its body, and all requests together keep to `memory-max`."""

import contextlib
import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import DEADLINE
from harness.broker import resident_bytes
from harness.http import Api

BODY_BYTES = 3 << 20
MULTIPLE_MAX = 8
PUBLISH = "/api/v1/mqtt/message"
SMALL_MEMORY = "mqtt: {limits: {memory-max: 64MiB}}"
LARGE = json.dumps({"topic_name": "t", "payload": "x" * BODY_BYTES}).encode()


def filled(before, item, after):
    return (before + ",".join([item] * (BODY_BYTES // (len(item) + 1))) + after).encode()


def growth(broker, request):
    """By how many bodies `request()` raises the broker's peak of memory."""
    before = resident_bytes(broker.process.pid, "VmHWM")
    request()
    return (resident_bytes(broker.process.pid, "VmHWM") - before) / BODY_BYTES


def test_a_large_body_of_small_values_is_refused_on_every_route(spawn):
    api = Api(broker := spawn())
    paths = api.get("/openapi.json")["paths"]
    routes = [(method.upper(), re.sub(r"\{\w+\}", "x", path)) for path, item in paths.items() for method in item if method != "get"]
    # its body is CSV, and is never parsed as JSON
    routes.remove(("POST", "/api/v1/auth/import"))
    objects = filled('{"payload":[', '{"a":0}', "]}")
    others = [
        filled('{"topic_name":"t","other":[', "0", "]}"),
        filled('{"topic_name":"t","properties":{"user":[', '["",""]', "]}}"),
        json.dumps({f"{number:x}": 0 for number in range(BODY_BYTES // 12)}).encode(),
    ]

    def send_all():
        for body in (objects, *others):
            assert "JSON values" in api.request("POST", PUBLISH, body).expect(400)["detail"]
        for method, path in routes:
            # a route that refuses a caller or a length does not read the body
            with contextlib.suppress(ConnectionError):
                assert api.request(method, path, objects).status in (400, 401, 413), (method, path)

    assert len(routes) > 25
    assert growth(broker, send_all) < MULTIPLE_MAX


@pytest.mark.parametrize(("field", "status"), [("payload", 200), ("qos", 400)])
def test_a_large_string_takes_a_few_times_its_size(spawn, field, status):
    api, body = Api(broker := spawn()), {"topic_name": "t", field: "[0,0]," * (BODY_BYTES // 6)}
    assert growth(broker, lambda: api.request("POST", PUBLISH, body).expect(status)) < MULTIPLE_MAX


@contextlib.contextmanager
def announced(broker, path, length):
    """A POST without its body, and the first line of the answer. The broker asks for the body when it has room for that."""
    with socket.create_connection(broker.http, timeout=DEADLINE) as caller, caller.makefile("rb") as answer:
        caller.sendall(
            f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\nExpect: 100-continue\r\n\r\n".encode()
        )
        yield int(answer.readline().split()[1])


@pytest.mark.full
def test_large_bodies_take_turns_under_a_small_memory_max(spawn):
    api = Api(broker := spawn(conf=SMALL_MEMORY))

    def send_all():
        with ThreadPoolExecutor(8) as pool:
            assert list(pool.map(lambda _: api.request("POST", PUBLISH, LARGE).status, range(8))) == [200] * 8

    assert growth(broker, send_all) < MULTIPLE_MAX


@pytest.mark.full
def test_a_stalled_upload_holds_up_only_large_bodies(spawn):
    api = Api(broker := spawn(conf=SMALL_MEMORY))
    with announced(broker, PUBLISH, BODY_BYTES) as first, announced(broker, PUBLISH, BODY_BYTES) as second:
        assert (first, second) == (100, 503)
        api.post(PUBLISH, {"topic_name": "t"})
    api.post(PUBLISH, LARGE)


def test_an_import_that_cannot_fit_is_refused_unread(spawn):
    with announced(spawn(conf=SMALL_MEMORY), "/api/v1/auth/import", 16 << 20) as status:
        assert status == 413
