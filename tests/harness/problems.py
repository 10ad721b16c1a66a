# SPDX-License-Identifier: Apache-2.0
"""What an operator sees of a broker's problems and dead letters."""

import base64

from . import Deadline
from .http import Api
from .waiting import await_fact

LETTERS = "/api/v1/dead-letters"


def findings(broker):
    """What keeps the Overview from being green."""
    return Api(broker).get("/api/v1/mqtt/stat/history", seconds=0)["findings"]


def await_problem(broker, *words, seconds=None):
    def matching():
        return [found for found in findings(broker) if all(word in found["text"] for word in words)]

    return await_fact(matching, f"a problem has {words}", seconds)[0]


def await_green(broker, seconds=None):
    deadline = Deadline("", seconds)
    while found := findings(broker):
        deadline.what = f"the end of {found}"
        deadline.pause()


def letters(admin, source, **query):
    """All dead letters of a source, each with its payload in `bytes`."""
    found, start = [], 0
    while start is not None:
        page = admin.get(f"{LETTERS}/messages", source=source, page_size=1000, **{"from": start}, **query)
        found += [letter | {"bytes": base64.b64decode(letter["payload_base64"])} for letter in page["items"]]
        start = page["next"]
    return found
