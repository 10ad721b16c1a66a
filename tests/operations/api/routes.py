# SPDX-License-Identifier: Apache-2.0
"""What the tests of the HTTP API share."""

import contextlib
import json

from harness.http import MQTT, part
from harness.waiting import until


def publish(api, topic, payload, **fields):
    return api.post(f"{MQTT}/message", {"topic_name": topic, "payload": payload, **fields})


@contextlib.contextmanager
def events(api, topic_filter):
    """A live subscription, as an iterator of (event, data)."""

    def read(response):
        name = None
        for line in response:
            field, _, value = line.decode().rstrip("\n").partition(": ")
            if field == "event":
                name = value
            elif field == "data":
                yield name, json.loads(value)

    with contextlib.ExitStack() as stack:

        def subscribe():
            stack.close()
            connection = stack.enter_context(contextlib.closing(api.connect()))
            connection.request("GET", f"{MQTT}/subscribe?filter={part(topic_filter)}", headers=api.headers)
            return stack.enter_context(connection.getresponse())

        def lacks_lease(response):
            return response.status == 503 and b"cut off from its cluster" in response.read()

        # On a loaded machine a node may be without a lease for a moment.
        response = until(subscribe, lambda response: not lacks_lease(response), "the node has a lease")
        assert (response.status, response.headers["Content-Type"]) == (200, "text/event-stream")
        yield read(response)
