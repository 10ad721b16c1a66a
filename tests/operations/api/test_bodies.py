# SPDX-License-Identifier: Apache-2.0
"""The memory for a request is a small multiple of its body."""

import contextlib
import json
import re

import pytest

from harness.broker import resident_bytes
from harness.http import Api

BODY_BYTES = 3 << 20
MULTIPLE_MAX = 8
PUBLISH = "/api/v1/mqtt/message"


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
