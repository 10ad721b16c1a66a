# SPDX-License-Identifier: Apache-2.0
"""What the tests of pruning share."""

from .http import MQTT

SESSIONS, RETAINED = "/api/v1/prune/sessions", "/api/v1/prune/retained"


def confirm(api, route, preview, **selection):
    """Repeats the deletion of a preview while the broker asks for that. Returns the last answer, with the sum of `deleted`."""
    deleted = 0
    while True:
        answer = api.delete(route, as_of=preview["as_of"], **selection)
        deleted += answer["deleted"]
        if not answer["repeat"]:
            return answer | {"deleted": deleted}


def prune(api, route, **selection):
    return confirm(api, route, api.get(route, **selection), **selection)


def client_ids(api, **query):
    return [client["id"] for client in api.get(f"{MQTT}/clients", page_size=100, **query)["items"]]


def topics(api, **query):
    return [message["topic"] for message in api.get(f"{MQTT}/retained", page_size=100, **query)["items"]]
