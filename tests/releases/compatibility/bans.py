# SPDX-License-Identifier: Apache-2.0
"""Bans of users and addresses, and bans with a reason and an expiry. From 0.3.0 on, they stand beside each `Content`.

Fixtures are written once, so the values here must not change.
"""

import contextlib
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

from harness import V5
from harness.broker import Broker
from harness.http import Api
from harness.releases.archives import BEFORE_0_3
from harness.sessions import BANNED
from harness.wire import CONNACK, Wire, connect
from releases.compatibility.content import CENTURY

ROUTE = "/api/v1/bans"
NETWORKS = {"single": "127.85.1", "early": "127.85.2", "late": "127.85.3", "copied": "127.85.4", "saved": "127.85.5"}


def orders(prefix: str) -> list[dict]:
    return [
        {"kind": "client_id", "value": f"{prefix}-stolen", "reason": "gestohlen, grün", "seconds": CENTURY},
        {"kind": "username", "value": f"{prefix}-leaver", "reason": "contract ended", "seconds": None},
        {"kind": "address", "value": f"{NETWORKS[prefix]}.0/24", "reason": "", "seconds": CENTURY},
    ]


def write(prefix: str, node: Broker) -> None:
    for order in orders(prefix):
        assert Api(node).post(ROUTE, order)["missing_nodes"] == []


def verify(release: Path, prefix: str, nodes: Sequence[Broker]) -> None:
    if release in BEFORE_0_3:
        return
    for node in nodes:
        listed = {ban["value"]: as_order(ban) for ban in Api(node).get(ROUTE)["items"]}
        assert [listed.get(order["value"]) for order in orders(prefix)] == orders(prefix)
        assert connack_reason(node, f"{prefix}-stolen") == BANNED
        assert connack_reason(node, "anyone", username=f"{prefix}-leaver") == BANNED
        assert connack_reason(node, "anyone", source=f"{NETWORKS[prefix]}.9") == BANNED


def as_order(ban: dict) -> dict:
    end = ban["expires_at"]
    seconds = end and (datetime.fromisoformat(end) - datetime.fromisoformat(ban["created_at"])).total_seconds()
    return {"kind": ban["kind"], "value": ban["value"], "reason": ban["reason"], "seconds": seconds}


def connack_reason(node: Broker, client_id: str, source: str | None = None, **settings: str) -> int:
    with contextlib.closing(Wire(node, V5, source=source)) as wire:
        wire.send(connect(V5, client_id, **settings))
        return wire.expect(CONNACK).reason
