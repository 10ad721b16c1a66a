# SPDX-License-Identifier: Apache-2.0
"""Operators list and cancel what waits, and tenants see only their own."""

import base64
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import V5
from harness.backup import operator
from harness.sessions import payloads_so_far, resumed, sleeper
from harness.tenants import QUOTA_EXCEEDED, door, put
from harness.traffic.delayed import DAY, PUBLISHED, ROUTE, await_waiting, listed, offer, schedule, seconds_of, total
from harness.waiting import until


def test_ctl_lists_in_the_order_of_time_and_cancels(site):
    ctl, began = site.ctl(), time.time()
    schedule(site.client(0, "lamp"), [(3 * DAY, "lamp/off", b"c"), (DAY, "lamp/on", b"a")])
    schedule(site.client(-1, "door"), [(2 * DAY, "door/lock", b"b")])
    answer = site.api().post("/api/v1/mqtt/message", {"topic_name": f"$delayed/{4 * DAY}/door/open", "payload": "d"})
    rows = ctl.json("delayed")
    assert [(row["payload"], row["client_id"]) for row in rows] == [("a", "lamp"), ("b", "door"), ("c", "lamp"), ("d", "")]
    assert began + DAY <= seconds_of(rows[0]) <= time.time() + DAY + 1
    assert answer["delayed"] == {key: rows[3][key] for key in ("id", "due_at")}
    assert ctl.json("delayed", "door/#") == [rows[1], rows[3]]
    assert "the first 1; 4 wait in all" in ctl.run("delayed", "-n1").stderr
    assert f"2 delayed messages, of which the last is due at {rows[2]['due_at']}" in ctl.run("why", "lamp", status=None).stdout
    assert {client["id"] for client in ctl.json("clients")} == {"lamp", "door"}
    until(lambda: sum(node["sessions"] for node in ctl.json("status", status=None)["nodes"]), (2).__eq__, "only clients count")

    ctl.run("delayed", "--cancel", status=2)
    assert "this cancels 2 delayed messages" in ctl.run("delayed", "--client=lamp", "--cancel", status=6).stderr
    assert ctl.json("delayed", "--client=lamp", "--cancel", "--yes")["cancelled"] == 2
    assert ctl.json("delayed", "--id", rows[3]["id"], "--cancel", "--yes")["cancelled"] == 1
    ctl.run("delayed", "--id", rows[3]["id"], "--cancel", "--yes", status=5)
    with_all = ({"filter": "#", name: "1"} for name in ("clinet", "resume", "limit"))
    for query in ({}, {"filter": "a/#/b"}, {"id": "\N{SNOWMAN}" * 5}, *with_all):
        site.api().request("DELETE", ROUTE, **query).expect(400)
    assert ctl.json("delayed") == [rows[1]]


@pytest.mark.full
def test_a_cancellation_reaches_messages_on_disk_and_outlasts_a_crash(site):
    for place in site.places:
        schedule(site.client(place), [(DAY + number, f"job/{number % 3}", bytes(300)) for number in range(6000)])
    with ThreadPoolExecutor(2) as pool:
        answers = list(pool.map(lambda _: site.api().delete(ROUTE, filter="job/1"), range(2)))
    assert sum(answer["cancelled"] for answer in answers) == 2000 * site.size
    assert total(site) == 4000 * site.size
    site.restart()
    await_waiting(site, 4000 * site.size)
    assert listed(site, filter="job/1") == []
    assert listed(site, limit=1)[0]["topic"] == "job/0"


@pytest.mark.full
def test_a_cancellation_goes_on_where_the_last_request_has_stopped(new_site):
    site = new_site(1)
    schedule(site.client(), [(DAY, "job", b"high"), (3600, "job", b"low")])
    # a day is at level 19, and an hour at 14
    resume = base64.urlsafe_b64encode(json.dumps({"": {"level": 15, "queue": "", "seq": 0}}).encode()).decode().rstrip("=")
    assert site.api().delete(ROUTE, filter="job", resume=resume)["cancelled"] == 1
    assert [row["payload"] for row in listed(site)] == ["high"]


@pytest.mark.full
def test_each_message_is_either_cancelled_or_published_while_it_moves_down(site):
    name, publisher = sleeper(site.nodes[-1], "job/#"), site.client()
    messages = [(3 + number % 9, f"job/{number % 2}", b"%d" % number) for number in range(4000)]
    schedule(publisher, messages)
    site.until(lambda: total(site, PUBLISHED), "the first are due")
    cancelled = site.api().delete(ROUTE, filter="job/1")["cancelled"]
    assert listed(site, filter="job/1") == []
    await_waiting(site, 0)
    arrived = list(map(int, payloads_so_far(resumed(site.nodes[-1], V5, name), publisher, "job/end", 1)))
    assert 0 < cancelled == len(messages) - len(arrived)
    assert len(set(arrived)) == len(arrived)
    assert set(arrived) >= set(range(0, len(messages), 2))


@pytest.mark.full
def test_a_tenant_has_its_own_messages_and_its_quota_counts_them(site):
    api, node = site.api(), site.nodes[0]
    put(node, "acme", token=operator().token, queued_bytes=50_000)
    put(node, "bolt", token=operator().token)
    names = {tenant: sleeper(door(site.nodes[-1], tenant), "soon") for tenant in (None, "acme", "bolt")}
    for tenant in names:
        schedule(site.client(0, "device", tenant), [(1, "soon", str(tenant).encode()), (DAY, "late", str(tenant).encode())])
    api.post("/api/v1/mqtt/message", {"topic_name": "$delayed/2/soon", "payload": "api", "qos": 1}, tenant="bolt")
    await_waiting(site, len(names))
    for tenant, name in names.items():
        arrived = payloads_so_far(resumed(door(site.nodes[-1], tenant), V5, name), site.client(0, "device", tenant), "soon", 1)
        assert arrived == [str(tenant).encode()] + [b"api"] * (tenant == "bolt")
        rows = listed(site, **({"tenant": tenant} if tenant else {}))
        assert [(row["topic"], row["client_id"], row["payload"]) for row in rows] == [("late", "device", str(tenant))]

    reasons = offer(site.client(0, "device", "acme"), [(DAY, "late", bytes(1000))] * 100)
    assert set(reasons) == {0, QUOTA_EXCEEDED}
    assert reasons.count(0) <= 50
    site.until(lambda: api.get("/api/v1/tenants/acme")["usage"]["queued_bytes"] > 1000 * reasons.count(0), "the quota counts them")
    assert api.delete(ROUTE, filter="#", tenant="bolt")["cancelled"] == 1
    api.delete("/api/v1/tenants/acme")
    await_waiting(site, 1)
    assert [row["payload"] for row in listed(site)] == ["None"]


def test_the_tenant_that_fills_the_room_leaves_some_for_the_others(new_site, size):
    site = new_site(size, blocks={"mqtt": {"limits": {"queued-bytes": 1 << 20}}})
    for tenant in ("acme", "bolt"):
        put(site.nodes[0], tenant, token=operator().token)
    message = (DAY, "late", bytes(1000))
    assert set(offer(site.client(0, "device", "acme"), [message] * 400)) == {0, QUOTA_EXCEEDED}
    for tenant in ("bolt", None):
        schedule(site.client(0, "device", tenant), [message] * 3)
    assert offer(site.client(0, "device", "acme"), [message]) == [QUOTA_EXCEEDED]
    site.api().delete(ROUTE, filter="#", tenant="acme")
    schedule(site.client(0, "device", "acme"), [message] * 100)
