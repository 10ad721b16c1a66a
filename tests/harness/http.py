# SPDX-License-Identifier: Apache-2.0
"""A client of a broker's HTTP interface."""

import http.client
import json
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from . import DEADLINE
from .broker import Broker

MQTT = "/api/v1/mqtt"
CLUSTER = "/api/v1/cluster"


def part(text: str) -> str:
    """Text as one part of a path."""
    return quote(text, safe="")


@dataclass(frozen=True)
class Answer:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    def expect(self, status: int) -> Any:
        """The JSON body, after checking the status. An error must have the documented shape."""
        assert self.status == status, f"{self.status} instead of {status}: {self.body[:500]!r}"
        if status >= 400:
            assert set(self.json) >= {"error", "detail"}, self.json
        return self.json


class Api:
    """Sends each request on a new connection, with these headers."""

    def __init__(self, broker: Broker, headers: dict[str, str] | None = None) -> None:
        self.broker = broker
        self.headers = headers or {}

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(*self.broker.http, timeout=DEADLINE * 2)

    def request(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None, **query: Any) -> Answer:
        """Any answer. `body` is sent as JSON, unless it is bytes."""
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
        connection = self.connect()
        try:
            connection.request(method, f"{path}?{urlencode(query)}" if query else path, body, {**self.headers, **(headers or {})})
            response = connection.getresponse()
            return Answer(response.status, response.headers, response.read())
        finally:
            connection.close()

    # These expect status 200, and return the JSON body.

    def get(self, path: str, **query: Any) -> Any:
        return self.request("GET", path, **query).expect(200)

    def post(self, path: str, body: Any = None, **query: Any) -> Any:
        return self.request("POST", path, body, **query).expect(200)

    def put(self, path: str, body: Any = None, **query: Any) -> Any:
        return self.request("PUT", path, body, **query).expect(200)

    def delete(self, path: str, **query: Any) -> Any:
        return self.request("DELETE", path, **query).expect(200)
