# SPDX-License-Identifier: Apache-2.0
"""Dead letters of one tenant among those of all, and hopeless ones among others."""

import contextlib
import functools
import json
import time

import pytest

from harness.backup import operator, url
from harness.cluster import running
from harness.ctl import Ctl
from harness.outputs.sinks import LETTERS, SinkBroker, flood
from harness.servers.receiver import Receiver
from harness.servers.sink_databases import Version2
from harness.tenants import TENANTS, door, listeners
from harness.waiting import until

SINK = "sink/readings"


@pytest.fixture
def start_shared(start, tmp_path):
    def start_site(*sinks, **options):
        site = start(*sinks, listeners=listeners(), **options)
        for name in TENANTS[1:]:
            site.api.put(f"/api/v1/tenants/{name}", {})
        return site, Ctl(tmp_path, url(site.broker), "--token-file", operator().token_file)

    return start_site


def sizes(site, **query):
    return {row["source"]: row["count"] for row in site.api.get(LETTERS, **query)}


def test_the_letters_of_one_tenant_are_listed_sent_and_deleted(start_shared, new_table):
    table = new_table("n int, tenant text")
    site, ctl = start_shared(table.sink({"n": "payload", "tenant": "tenant"}, tenant="*"))
    site.await_connected()
    for number in range(16):
        site.publish(f"plant/{number}", "hopeless", to=door(site.broker, "bolt"))
    for number in range(5):
        for tenant in TENANTS:
            site.publish("plant/a", f"{number}.5", to=door(site.broker, tenant))
    site.drain()
    assert [sizes(site), sizes(site, tenant="acme"), sizes(site, tenant="bolt")] == [{SINK: 31}, {SINK: 5}, {SINK: 21}]
    assert [letter["topic"] for letter in ctl.json("dead-letters", SINK, "--tenant=acme")] == ["$tenants/acme/plant/a"] * 5
    of_bolt = site.letters()[0]["id"]
    assert site.api.get(f"{LETTERS}/messages", source=SINK, id=of_bolt, tenant="acme")["items"] == []
    assert site.api.delete(f"{LETTERS}/messages", source=SINK, id=of_bolt, tenant="acme") == {"deleted": 0}
    table.server.sql(f"ALTER TABLE {table.name} ALTER n TYPE real")
    assert ctl.json("dead-letters", SINK, "--tenant=acme", "--resend")["sent"] == 5
    assert table.rows() == [{"n": number + 0.5, "tenant": "acme"} for number in range(5)]
    assert "no dead letters in the tenant acme" in ctl.run("dead-letters", SINK, "--tenant=acme", status=5).stderr
    assert ctl.json("dead-letters", SINK, "--tenant=bolt", "--delete", "--yes") == {"deleted": 21}
    assert [letter["topic"] for letter in site.letters()] == ["plant/a"] * 5


@pytest.mark.full
def test_another_node_selects_a_tenants_letters(new_table, tmp_path):
    table = new_table("n int")
    more = {"sinks": [table.sink({"n": "payload"}, tenant="*")], **operator().settings}
    with running(tmp_path, listeners=listeners(), more=more) as cluster:
        holder = SinkBroker(cluster.nodes[0]).await_connected()["node"]
        site = SinkBroker(cluster.nodes[holder == "node1"])
        for name in TENANTS[1:]:
            site.api.put(f"/api/v1/tenants/{name}", {})
        for tenant, payload in (("acme", "1.5"), ("bolt", "2.5"), ("acme", "3.5")):
            site.publish("plant/a", payload, to=door(site.broker, tenant))
        until(lambda: sizes(site), {SINK: 3}.__eq__, "three dead letters")
        table.server.sql(f"ALTER TABLE {table.name} ALTER n TYPE real")
        assert site.resend_all(source=SINK, node=holder, tenant="acme") == (2, 0)
        assert table.rows() == [{"n": 1.5}, {"n": 3.5}]
        assert (sizes(site, tenant="acme"), sizes(site, tenant="bolt")) == ({}, {SINK: 1})


def test_hopeless_letters_hold_up_no_other_of_a_sink(start, new_table):
    table = new_table("n int")
    site = start(table.sink({"n": "payload"}))
    for number in range(20):
        site.publish(f"plant/{number}", "hopeless")
    site.publish("plant/0", "0.5")
    site.drain()
    table.server.sql(f"ALTER TABLE {table.name} ALTER n TYPE real")
    assert site.resend_all(source=SINK) == (1, 20)
    assert (table.rows(), len(site.letters()), site.report()["out"]["messages"]) == ([{"n": 0.5}], 20, 1)


@pytest.mark.full
def test_ctl_goes_on_behind_letters_that_fill_a_request(start_shared):
    with contextlib.closing(Version2()) as server:
        server.answer = lambda lines: (400, "no", {}) if b"value=-" in lines else (204, None, {})
        site, ctl = start_shared(server.sink())
        flood(site.broker, [b"-1"] * 7 + [b"-2", b"1"])
        site.drain()
        server.answer = lambda lines: (time.sleep(1), (400, "no", {}))[1] if b"value=-1" in lines else (204, None, {})
        answer = json.loads(ctl.run("--json", "dead-letters", SINK, "--resend", status=1).stdout)
        assert (answer["sent"], answer["failed"], len(site.letters())) == (1, 7, 7)
        server.answer = lambda _: (503, "down", {})
        assert "503" in ctl.run("dead-letters", SINK, "--resend", status=1).stderr
        assert len(site.letters()) == 7


def test_one_tenants_flood_of_letters_drops_only_its_own(start_shared, new_table, tmp_path):
    sink = new_table("n int").sink({"n": "payload"}, tenant="*") | {"queue-full": "drop-oldest"}
    store = ["--storage-way=redb", f"--storage-path={tmp_path}/store"]
    site, _ = start_shared(sink, more={"mqtt": {"limits": {"queued-bytes": 40_000}}}, arguments=store)
    site.await_connected()
    for tenant in ["acme"] + ["bolt"] * 15:
        site.publish("plant/a", "x" * 1000, to=door(site.broker, tenant))
        # the letters of one batch are stored together
        site.drain()
    assert sizes(site, tenant="acme") == {SINK: 1}
    assert 0 < site.broker.metric("corqtt_dead_letters_dropped_total") == 16 - sizes(site)[SINK]


@pytest.mark.full
def test_a_webhooks_letters_are_selected_by_tenant_and_keep_their_order(start_shared):
    def reject(*payloads):
        receiver.answer = lambda request: 400 if any(each["payload"] in payloads for each in request.events) else 200

    def publish(tenant, client_id, payload):
        site.publish("t", payload, client_id=client_id, to=door(site.broker, tenant))

    with contextlib.closing(Receiver().open()) as receiver:
        source, webhook = "webhook/backend", receiver.webhook(events=["message.publish"], topics=["t"], tenant="*")
        reject("hopeless", "mended")
        site, _ = start_shared(more={"events": {"webhooks": [webhook]}})
        for number in range(17):
            publish("bolt", f"c{number}", "hopeless")
        for tenant, client_id in (("bolt", "c0"), ("bolt", "last"), ("acme", "c0"), (None, "c0")):
            publish(tenant, client_id, "mended")
        until(lambda: sizes(site), {source: 21}.__eq__, "21 dead letters")
        reject("hopeless")
        resend = functools.partial(site.resend_all, source=source)
        assert (sizes(site, tenant="acme"), resend(tenant="acme")) == ({source: 1}, (1, 0))
        assert resend(tenant="bolt") == (1, 17)
        first, *_ = site.api.get(f"{LETTERS}/messages", source=source, tenant="bolt")["items"]
        assert resend(tenant="bolt", resume=first["id"] + 1) == (0, 16)
        assert (sizes(site, tenant="bolt"), sizes(site)) == ({source: 18}, {source: 19})
        receiver.answer = lambda _request: 503
        assert resend() == (0, 1)
