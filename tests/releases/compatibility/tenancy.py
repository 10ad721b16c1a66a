# SPDX-License-Identifier: Apache-2.0
"""Tenants. From 0.4.0 on, three stand beside each `Content`: an active one with the same content, a suspended and a deleted one.

Fixtures are written once, so the values here must not change.
"""

from collections.abc import Sequence
from pathlib import Path

from harness import V5
from harness.broker import SpawnedBroker
from harness.http import Api
from harness.releases.archives import BEFORE_0_4
from harness.sessions import BANNED, admitted, attempt, leave, payloads_so_far, resumed
from harness.tenants import NOT_AUTHORIZED, put, received
from harness.transport import Endpoint, listener
from harness.wire import persistent
from releases.compatibility import bans
from releases.compatibility.content import CENTURY, FOREVER, Content

ROUTE = "/api/v1/tenants"
NAMES = [None, *(f"{prefix}-{state}" for prefix in bans.NETWORKS for state in ("active", "suspended"))]
# All differ, because a record has them by position.
QUOTAS = {
    "connections": 100,
    "sessions": 200,
    "subscriptions": 300,
    "queued_bytes": 1 << 33,
    "retained_bytes": 1 << 20,
    "messages_per_second": 40_000,
    "bytes_per_second": 1 << 30,
}
BANS = [
    {"kind": "client_id", "value": "stolen", "reason": "gestohlen, grün", "seconds": CENTURY},
    {"kind": "username", "value": "leaver", "reason": "contract ended", "seconds": None},
    {"kind": "address", "value": "127.85.6.0/24", "reason": "", "seconds": CENTURY},
]
# A CONNECT that each of `BANS` matches.
BANNED_LOGINS = [{"client_id": "stolen"}, {"client_id": "any", "username": "leaver"}, {"client_id": "any", "source": "127.85.6.9"}]


def listeners() -> list[tuple[str, dict]]:
    return [("tcp", listener("tcp") | ({"tenant": name} if name else {})) for name in NAMES]


def doors(nodes: Sequence[SpawnedBroker], tenant: str) -> list[Endpoint]:
    return [node.endpoints[NAMES.index(tenant)] for node in nodes]


def write(prefix: str, nodes: Sequence[SpawnedBroker]) -> Content:
    """The result holds connections, which must stay open until the nodes are killed."""
    api, active, suspended = Api(nodes[0]), f"{prefix}-active", f"{prefix}-suspended"
    for name in (active, suspended, f"{prefix}-deleted"):
        put(nodes[0], name)
    for name in (active, suspended):
        leave_messages(doors(nodes, name))
    put(nodes[0], suspended, "suspended")
    for name in (active, f"{prefix}-deleted"):
        assert api.delete(f"{ROUTE}/{name}")["missing_nodes"] == []

    # The name's second generation.
    put(nodes[0], active, **QUOTAS)
    content = Content(prefix, doors(nodes, active))
    for order in (*BANS, {"kind": "client_id", "value": content.banned}):
        assert api.post(bans.ROUTE, order | {"tenant": active})["missing_nodes"] == []
    content.write()
    return content


def leave_messages(ends: Sequence[Endpoint]) -> None:
    sleeper, _ = admitted(ends[-1], V5, "sleeper", **persistent(V5, FOREVER))
    sleeper.subscribe("queued", 1)
    leave(sleeper)
    publisher, _ = admitted(ends[0], V5, "publisher", clean=True, block=None)
    assert publisher.publish("queued", b"queued", qos=1).reason == 0
    assert publisher.publish("$retained", b"retained", qos=1, retain=True).reason < 0x80
    leave(publisher)


def verify(release: Path, prefix: str, nodes: Sequence[SpawnedBroker], *, has_outbox: bool = False) -> None:
    if release in BEFORE_0_4:
        return
    active, suspended = f"{prefix}-active", f"{prefix}-suspended"
    Content(prefix, doors(nodes, active)).verify(has_outbox=has_outbox)
    for node in nodes:
        listed = {each["name"]: (each["state"], each["quotas"]) for each in Api(node).get(ROUTE)["items"]}
        own = {name: found for name, found in listed.items() if name.startswith(prefix)}
        assert own == {active: ("active", QUOTAS), suspended: ("suspended", dict.fromkeys(QUOTAS, 0))}
        verify_bans(node, active)

    heir, connack = admitted(doors(nodes, active)[0], V5, "sleeper")
    heir.subscribe("$retained")
    assert (connack.resumed, received(heir)) == (False, [])

    (door, *_) = doors(nodes, suspended)
    assert attempt(door, V5, "sleeper")[1].reason == NOT_AUTHORIZED
    put(nodes[0], suspended, "active")
    sleeper, (publisher, _) = resumed(door, V5, "sleeper"), admitted(door, V5, "publisher")
    assert payloads_so_far(sleeper, publisher, "queued", 1) == [b"queued"]
    sleeper.subscribe("$retained")
    assert sleeper.expect_message().payload == b"retained"


def verify_bans(node: SpawnedBroker, tenant: str) -> None:
    listed = {ban["value"]: bans.as_order(ban) for ban in Api(node).get(bans.ROUTE, tenant=tenant)["items"]}
    assert [listed.get(order["value"]) for order in BANS] == BANS
    for login in BANNED_LOGINS:
        assert [bans.connack_reason(door, **login) for door in (*doors([node], tenant), node)] == [BANNED, 0]
